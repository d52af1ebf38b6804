"""The manual's procedures for a Raft cluster that has lost a node, its metadata, or everything."""

import shutil

import pytest

from tests.manual.test_clusters import three_nodes
from tests.support.manual import block

pytestmark = [pytest.mark.timeout(400), pytest.mark.full]


def test_recovery(new_machine):
    first, *others = machines = three_nodes(new_machine, block("create", "bootstrap: true"))
    erasure = {"enabled": True, "data_shards": 2, "parity_shards": 1}
    content = bytes(range(256)) * 1000

    def join(machine):
        machine.run("systemctl start --no-block callfs")
        machine.wait_for("curl -fsS $BASE/health")
        machine.run(block("create", "cluster join --leader"))
        machine.wait_ready()

    def start():
        first.run("systemctl start callfs")
        for machine in others:
            join(machine)

    def lose(machine, pattern):
        machine.run(f"systemctl stop callfs; rm -r /var/lib/callfs/{pattern}")

    for machine in machines:
        machine.configure({"raft": {"bootstrap": machine is first}, "erasure": erasure})
    start()
    assert first.client().put("/file", content, "erasure=true").status == 201
    first.run("install -d -o callfs /backup")
    first.run(block("backup", "config.yaml /backup"))
    (backup,) = first.path("/backup").glob("*Z")
    for machine in machines:
        lose(machine, "*")
        shutil.copytree(backup, machine.path("/backup/2026-12-25T220608Z"))
        machine.run("chown -R callfs: /backup")
    for machine in machines:
        machine.run(block("recovery", "/backup/2026-12-25T220608Z"))
    start()
    assert others[0].client().content("/file") == content

    for machine in machines:
        lose(machine, "raft")
    for machine in others:
        machine.run(f"{{ {block('recovery', '--serve-disk')} }} &")
        machine.wait_for('test -n "$(ss -Hltn sport = 8443)"')
    assert first.attempt(block("recovery", "--node")), "the loss of inline files is not an error"
    assert "The store is ready for use" in first.output
    for machine in others:
        machine.run("wait $!")
    start()
    assert others[0].client().content("/file") == content

    lose(others[1], "*")
    first.run(block("operate", "cluster remove"))
    others[1].run(block("operate", "--adopt-root"))
    join(others[1])
    assert others[1].client().content("/file") == content
