"""Members of a metadata cluster that come and go: a wiped one, and one that joins when the log has been cut."""

import json
import secrets
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support.advice import follows_advice
from tests.support.cluster import instance_of
from tests.support.daemon import Daemon, callfs, merged
from tests.support.exports import large_export
from tests.support.http import Wire, file_target
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.userload import listed
from tests.support.waiting import eventually, stays

pytestmark = pytest.mark.slow

ENTRIES = 2_500
"""Several times what the log keeps."""
LARGE = 10_000
"""Entries of a store that a new node gets at once."""
AT_ONCE = 20
"""Connections that fill a directory."""
PIPELINED = 25
"""Requests that are sent before the first of them is answered."""
SETTINGS = {"limits": ROOMY_LIMITS, "raft": {"apply_timeout": "4s", "snapshot_threshold": 500}}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftCluster]:
    """Three daemons that soon cut their logs."""
    with running_raft_cluster(tmp_path_factory.mktemp("raft-members"), settings=SETTINGS) as cluster:
        yield cluster


@pytest.fixture
def cluster(nodes: RaftCluster, request: pytest.FixtureRequest) -> RaftCluster:
    """All of one mind."""
    nodes.whole()
    for node in nodes.nodes:
        shown_on_failure(request, node)
    return nodes


def commanded(node: Daemon, *arguments: str) -> str:
    """Give a node's ``callfs cluster`` command, which must succeed; what it says."""
    done = callfs("cluster", *arguments, "-c", str(node.config_path), folder=node.folder, timeout_seconds=90)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def status(node: Daemon) -> dict[str, Any]:
    """What a node knows of the cluster; findings are no failure."""
    done = callfs("cluster", "status", "--json", "-c", str(node.config_path), folder=node.folder)
    assert done.stdout, done.stderr
    found = json.loads(done.stdout)
    assert isinstance(found, dict)
    return found


def all_vote(cluster: RaftCluster) -> bool:
    """Whether all nodes are voters, by what each of them says."""
    names = {instance_of(node) for node in cluster.nodes}
    views = [status(node) for node in cluster.nodes]
    return all({each["node_id"] for each in view["nodes"] if each["voter"]} == names for view in views)


def is_advised(node: Daemon, command: str) -> bool:
    """Whether a node's log tells to give that command."""
    return command in node.log_text()


def wiped(cluster: RaftCluster, node: Daemon) -> None:
    """Start a node again that has lost all it knew of the cluster."""
    node.kill()
    shutil.rmtree(cluster.raft_folder(node))
    node.launch()


def joined(cluster: RaftCluster, node: Daemon, through: Daemon) -> str:
    """Let a node join as soon as it listens; what the command says."""
    return commanded(cluster.wait_listening(node), "join", "--leader", through.origin)


def fill(node: Daemon, home: str, number: int) -> None:
    """Make one part of many directories, fast: the answers are only looked at when several requests are sent."""
    key = {"Authorization": f"Bearer {node.keys['alice']}", "Content-Length": "0"}
    names = [f"{home}/{each:05}/" for each in range(number, ENTRIES, AT_ONCE)]
    with Wire(node.address) as wire:
        for start in range(0, len(names), PIPELINED):
            some = names[start : start + PIPELINED]
            for name in some:
                wire.send_request("POST", file_target(name), key)
            for _ in some:
                head = wire.read_head()
                assert head.status == 201, head
                wire.read_body(head, "POST")


def test_wiped(cluster: RaftCluster) -> None:
    """
    A follower that lost its log has forgotten its votes: it doesn't count, so with one other the cluster has no
    majority; it says what to do; and after remove and join it is a member like the others.
    """
    home = cluster.nodes[0].client().made(f"/{secrets.token_hex(6)}")
    leader = cluster.leader()
    victim = next(node for node in cluster.others(leader) if node is not cluster.nodes[0])
    (third,) = cluster.others(leader, victim)
    name = instance_of(victim)
    wiped(cluster, victim)
    leader.client().stored(f"{home}/without", b"content")
    for node in (victim, leader):
        advised = partial(is_advised, node, f"callfs cluster remove {name}")
        eventually(advised, within_seconds=20, what=f"advice in the log of {instance_of(node)}")
    third.kill()
    eventually(lambda: cluster.leader_as_seen(leader, victim) is None, what="the leader's retreat")
    assert stays(lambda: cluster.leader_as_seen(leader, victim) is None, for_seconds=3.0)
    leader.client().put(f"{home}/f", b"content").refused(503, "METADATA_UNAVAILABLE")
    third.start()
    assert leader.wait_ready()
    commanded(leader, "remove", name)
    assert cluster.leader(leader, third).client().names(home) == ["without"]
    wiped(cluster, victim)
    joined(cluster, victim, leader)
    assert victim.wait_ready()
    cluster.whole()
    assert [node.client().names(home) for node in cluster.nodes] == [["without"]] * 3
    third.kill()
    assert cluster.leader(leader, victim).wait_ready()
    victim.client().stored(f"{home}/by-two", b"content")
    third.start()


@follows_advice("callfs.jobs.health.rejected_members", "and join it again")
def test_a_reverted_snapshot(cluster: RaftCluster, tmp_path: Path) -> None:
    """Every node says that the running node must join again, and none that it is stopped or lacks a majority."""
    leader = cluster.leader()
    victim = next(node for node in cluster.others(leader) if node is not cluster.nodes[0])
    name, snapshot = instance_of(victim), tmp_path / "snapshot"

    def problems(node: Daemon) -> list[dict[str, Any]]:
        done = callfs("status", "--json", "-c", str(node.config_path), folder=node.folder, timeout_seconds=90)
        return [each for each in json.loads(done.stdout)["findings"] if each["needs_action"]]

    victim.terminate()
    shutil.copytree(cluster.raft_folder(victim), snapshot)
    victim.start()
    victim.client().stored(f"/{secrets.token_hex(6)}", b"content")
    victim.kill()
    shutil.rmtree(cluster.raft_folder(victim))
    snapshot.rename(cluster.raft_folder(victim))
    victim.launch()
    eventually(
        partial(is_advised, leader, f"callfs cluster remove {name}"), within_seconds=20, what="the rejection"
    )
    eventually(partial(is_advised, victim, "whether it rejects this node"), within_seconds=20, what="a failed read")
    with ThreadPoolExecutor() as threads:
        reports = list(threads.map(problems, cluster.nodes))
    for found in reports:
        assert [each["subject_name"] for each in found if each["code"] == "raft_member_rejected"] == [name]
        assert not [each for each in found if (each["next_step"] or "").startswith("start")]

    victim.terminate()
    commanded(leader, "remove", name)
    shutil.rmtree(cluster.raft_folder(victim))
    victim.launch()
    joined(cluster, victim, leader)
    cluster.whole()
    assert "raft_member_rejected" not in {each["code"] for each in problems(leader)}


def test_new_node(cluster: RaftCluster, request: pytest.FixtureRequest) -> None:
    """
    A node joins when the beginning of the log is gone: it gets the state, then what came since; it votes, serves
    what was there before, and stays a member when all start again.
    """
    home = cluster.nodes[0].client().made(f"/{secrets.token_hex(6)}")

    leader = cluster.leader()
    with ThreadPoolExecutor(AT_ONCE) as threads:
        list(threads.map(partial(fill, leader, home), range(AT_ONCE)))
    new = cluster.add_node()
    shown_on_failure(request, new)
    new.launch()
    said = joined(cluster, new, cluster.others(leader)[0])
    assert f"Node {instance_of(new)} has joined the cluster" in said
    assert new.wait_ready()
    assert joined(cluster, new, leader)
    cluster.whole()
    new.client().stored(f"{home}/by-the-new-one", b"content")
    assert leader.client().content(f"{home}/by-the-new-one") == b"content"
    assert listed(new, home) == listed(leader, home)
    installed = [event["index"] for event in new.events() if event.get("event") == "raft_snapshot_installed"]
    assert installed
    assert installed[0] >= ENTRIES
    eventually(partial(all_vote, cluster), what="the new voter")
    for node in cluster.nodes:
        node.kill()
    cluster.whole()
    assert new.client().exists(f"{home}/{ENTRIES - 1:05}")


@pytest.mark.full
def test_new_node_of_a_large_store(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """
    A store of ten thousand entries is brought into a cluster of one, and another node joins: it gets the state, has
    every entry, and lets the first one go without any being lost.
    """
    cluster = RaftCluster(tmp_path, merged(SETTINGS, {"raft": {"snapshot_threshold": 5}}), nodes=1)
    (first,) = cluster.nodes
    shown_on_failure(request, first)
    (tmp_path / "export").write_bytes(large_export(LARGE))
    try:
        path = str(first.config_path)
        done = callfs("metadata", "import", "-c", path, str(tmp_path / "export"), timeout_seconds=90)
        assert done.returncode == 0, done.stdout + done.stderr
        cluster.start()
        second = cluster.add_node()
        shown_on_failure(request, second)
        second.launch()
        joined(cluster, second, first)
        assert second.wait_ready()
        cluster.whole()
        assert any(event.get("event") == "raft_snapshot_installed" for event in second.events())
        entries = listed(second, "/large")
        assert [entry["name"] for entry in entries] == [f"{number:05}" for number in range(1, LARGE + 1)]
        eventually(partial(all_vote, cluster), what="the new voter")
        commanded(second, "remove", instance_of(first))
        assert cluster.leader(second) is second
        assert listed(second, "/large") == entries
        second.client().stored("/large/more", b"content")
    finally:
        cluster.close()
