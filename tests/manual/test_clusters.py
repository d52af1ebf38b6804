"""The pages on several nodes."""

import json

import pytest
import yaml

from tests.manual.test_proxies import nginx
from tests.manual.test_stores import BUCKET, start_s3
from tests.support.machine import CONFIG
from tests.support.manual import block, blocks

pytestmark = [pytest.mark.timeout(400), pytest.mark.full]


def three_nodes(new_machine, printed):
    """Configure the machines 10.0.0.1 to 10.0.0.3, from the settings that a page prints for the first."""
    machines = [new_machine(f"10.0.0.{number}").install() for number in (1, 2, 3)]
    kept = yaml.safe_load(machines[0].read(CONFIG))
    for number, machine in enumerate(machines, 1):
        machine.write(CONFIG, yaml.safe_dump({"auth": kept["auth"], "backend": kept["backend"]}))
        machine.configure(printed.replace("10.0.0.1:", f"10.0.0.{number}:").replace("node-1", f"node-{number}"))
        machine.use_key(machines[0].key)
    return machines


def nodes_on_redis(new_machine):
    machines = three_nodes(new_machine, block("create", "advertise_url"))
    machines[0].run(
        "apt-get install redis-server; redis-cli CONFIG SET protected-mode no bind '127.0.0.1 10.0.0.1'"
    )
    redis = {"type": "redis", "redis_addr": "10.0.0.1:6379"}
    for machine in machines:
        machine.configure({"metadata_store": redis, "dlm": redis})
    return machines


def test_nodes(new_machine):
    first, _, third = machines = nodes_on_redis(new_machine)
    for machine in machines:
        machine.run("systemctl start callfs")
    balancer = new_machine("10.0.0.10")
    balancer.use_key(first.key)
    nginx(balancer, block("create", "upstream"))
    balancer.run("for n in 1 2 3; do echo $n | call -T - https://files.example.org/v1/files/$n; done")
    third.client().stored("/third", b"content")
    assert first.run(block("operate", "node list")).count("\nnode-") == 3

    bucket = {"s3_endpoint": start_s3(first, "10.0.0.1"), "s3_bucket_name": BUCKET}
    for machine in machines:
        machine.configure({"backend": {**bucket, "s3_access_key": "callfs", "s3_secret_key": "secret"}})
        machine.configure(block("policies", "replication_enabled"))
        machine.run("systemctl restart callfs")
    (failed,) = first.attempt(block("policies", "queue-missing"))
    assert "--dry-run" in failed
    first.wait_for(block("operate", "replication status"))
    first.wait_for("callfs where /third | grep -w s3")

    first.run(block("operate", "node drain node-3\n"))
    assert "accepts new files" in first.run(block("operate", "node undrain"))
    assert "Nothing is left" in first.run(block("operate", "node drain node-3\n"))
    third.run("systemctl stop callfs")
    first.wait_for(block("operate", "node forget"), within_seconds=90)
    assert balancer.run("call https://files.example.org/v1/files/{1,2,3,third}") == "1\n2\n3\ncontent"


def test_erasure(new_machine):
    first, second, _ = machines = nodes_on_redis(new_machine)
    for machine in machines:
        machine.configure(block("policies", "automatic: true"))
        machine.run("systemctl start callfs")
    first.client().stored("/archive/file", b"content")
    first.run("seq 100000 > disk.img")
    first.run(block("policies", "disk.img"))
    assert len(json.loads(first.run(block("formats", "manifest=true")))["shards"]) == 6
    first.run("callfs redundancy status --wait 60")  # until the nodes have checked their disks
    for each in blocks("policies", "callfs erasure"):
        assert ", 0 with missing shards" in first.run(each)
    assert second.client().content("/backups/disk.img") == first.path("disk.img").read_bytes()


def test_raft_on_three_machines(new_machine):
    first, second, third = machines = three_nodes(new_machine, block("create", "bootstrap: true"))
    first.run(block("create", "openssl req"))
    for number, machine in enumerate(machines, 1):
        node = f"node-{number}"
        for name in ("ca.crt", f"{node}.crt", f"{node}.key"):
            machine.write(name, first.read(name))
        assert f"DNS:{node}" in machine.run(block("create", "install -m 644").replace("node-1", node))
        files = yaml.safe_load(block("create", "tls_cert_file").replace("node-1", node))
        machine.configure({"raft": {**files, "bootstrap": number == 1}})
        machine.run(f"set -m; {{ {block('create', 'callfs server')} }} & set +m")
    first.wait_ready()
    first.client().stored("/file", b"content")
    for machine in (second, third):
        machine.wait_for("curl -fsS $BASE/health")
        machine.run(block("create", "cluster join --leader"))

    def wait_for_voters():
        first.wait_for("test $(callfs cluster status | grep -cE '^node-. +(leader|follower)') = 3")

    wait_for_voters()
    first.configure({"raft": {"bootstrap": False}})
    assert "node-2 is the leader" in first.run(block("operate", "transfer-leader"))
    assert "leader node-2" in first.run(block("operate", "cluster status"))
    for machine in (third, first, second):
        machine.run("kill -- -$!")
        machine.wait_for('test -z "$(ss -Hltn sport = 8443)" -a ! -e /proc/$!')
        machine.run(block("upgrade", "apt-get install"))
        machine.run("callfs cluster status")

    # Node-3 loses its Raft log, and joins again.
    third.run("systemctl stop callfs; rm -r /var/lib/callfs/raft")
    first.run(block("operate", "cluster remove"))
    third.run("systemctl start --no-block callfs")
    third.wait_for("curl -fsS $BASE/health")
    third.run(block("create", "cluster join --leader"))
    wait_for_voters()

    for machine in machines:
        machine.run("systemctl stop callfs")
    inspect, recover = blocks("operate", "cluster recover")
    first.attempt(inspect)
    assert "Nothing was changed" in first.output
    first.run(recover)
    assert first.client().content("/file") == b"content"

    # A snapshot is a copy of the database. The cluster is too young to have created one.
    first.run("systemctl stop callfs; cd /var/lib/callfs/raft; mkdir -p snapshots")
    first.run('sqlite3 "state/$(cat state/current)" "VACUUM INTO \'snapshots/1.sqlite3\'"; chown -R callfs: .')
    first.run(block("operate", "mkdir damaged"))
    first.run(recover)
    assert first.client().content("/file") == b"content"
