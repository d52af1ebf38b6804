"""The pages on storage policies and on operating a cluster."""

import os

import pytest

from tests.manual.test_clusters import nodes_on_redis, three_nodes
from tests.manual.test_stores import BUCKET, start_s3
from tests.support.manual import block, blocks

pytestmark = [pytest.mark.timeout(400), pytest.mark.full]
FILES = {f"/archive/{number}": os.urandom(10_000) for number in range(6)}


def nodes_on_raft(new_machine):
    first, *others = machines = three_nodes(new_machine, block("create", "bootstrap: true"))
    first.run("systemctl start callfs")
    for machine in others:
        machine.configure({"raft": {"bootstrap": False}})
        machine.run("systemctl start --no-block callfs")
        machine.wait_for(block("operate", "cluster join"))
    return machines


@pytest.mark.parametrize("store", ["raft", "redis"])
def test_replacing_a_node(new_machine, store):
    first, second, third = machines = (nodes_on_raft if store == "raft" else nodes_on_redis)(new_machine)
    for machine in machines:
        machine.run("systemctl start callfs")
        machine.wait_ready()
    first.run(block("operate", "--wait 86400"))
    for path, content in FILES.items():
        third.client().stored(path, content)
    for machine in machines:
        machine.run(block("operate", "safe-to-stop"))

    third.run("systemctl stop callfs; find /var/lib/callfs -mindepth 1 -delete")
    assert first.attempt(block("operate", "redundancy status\n"))
    assert first.attempt(block("operate", "redundancy list"))
    assert first.output.count("at_risk") == len(FILES)
    if store == "raft":
        first.run(block("operate", "cluster remove"))
    third.run(block("operate", "--adopt-root"))
    if store == "raft":
        third.wait_for(block("operate", "cluster join"))
    third.run(block("operate", "--wait 86400"))

    second.run("systemctl stop callfs")
    assert {path: third.client().content(path) for path in FILES} == FILES


def test_policies(new_machine):
    first, _, third = machines = nodes_on_redis(new_machine)
    bucket = {"s3_endpoint": start_s3(first, "10.0.0.1"), "s3_bucket_name": BUCKET}
    first.configure(block("policies", "zone: rack-1"))
    for machine in machines:
        machine.configure({"backend": {**bucket, "s3_access_key": "callfs", "s3_secret_key": "secret"}})
        machine.run("systemctl start callfs")
    for path, content in FILES.items():
        third.client().stored(path, content)
    for each in (*blocks("policies", "callfs policy"), "callfs policy set / --survive 1"):
        assert "FIELD" in first.run(each)
    assert first.run(block("monitoring", "redundancy scrub")).count("scrubbing") == 3
    assert "TO MOVE" in first.run(block("operate", "callfs rebalance"))
    third.run("systemctl stop callfs")
    first.wait_for(block("operate", "--forget"), within_seconds=90)
    assert "rack-1" in first.run(block("operate", "--wait 86400"))
