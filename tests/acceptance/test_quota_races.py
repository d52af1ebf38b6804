"""Requests that reach several processes at the same moment, of which only one fits into a quota."""

from contextlib import ExitStack

import pytest

from callfs.client import Client
from tests.support.http import file_target
from tests.support.raftcluster import running_raft_cluster

WORKERS = {"server": {"workers": 3}}
SIZE = 2000
NAMES = "abcdef"
ROUNDS = 4


def race(nodes, requests):
    """Send each request on its own connection, hold back their last bytes, and then complete them together."""
    with ExitStack() as stack:
        last_bytes = {}
        for number, (method, target, headers, body) in enumerate(requests):
            client = nodes[number % len(nodes)].client()
            wire = stack.enter_context(client.connect())
            fields = {"Host": "localhost", "Content-Length": len(body), **client.authorization(), **headers}
            head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
            request = f"{method} {target} HTTP/1.1\r\n{head}\r\n".encode() + body
            wire.send(request[:-1])
            last_bytes[wire] = request[-1:]
        for wire, data in last_bytes.items():
            wire.send(data)
        return sorted(wire.read_answer().status for wire in last_bytes)


def upload(name):
    return "PUT", file_target(f"/q/{name}"), {}, bytes(SIZE)


def move(name):
    return "MOVE", f"/dav/outside/{name}", {"Destination": f"/dav/q/{name}"}, b""


def check_rounds(nodes, request):
    alice = nodes[0].client()
    for _ in range(ROUNDS):
        for name in NAMES if request is move else ():
            alice.stored(f"/outside/{name}", bytes(SIZE))
        assert race(nodes, [request(name) for name in NAMES]) == [201] + [507] * (len(NAMES) - 1)
        (winner,) = alice.names("/q")
        assert alice.delete(f"/q/{winner}", "permanent=true").status == 204


def check_races(nodes):
    nodes[0].client().made("/q")
    with Client(nodes[0].origin, nodes[0].keys["carol"]) as admin:
        admin.set_policy("/q", quota={"bytes": SIZE})
        check_rounds(nodes, upload)
        check_rounds(nodes, move)
        admin.set_policy("/q", quota={"bytes": None})
        admin.set_user("alice", quota={"bytes": SIZE * len(NAMES)})
    check_rounds(nodes, upload)  # the losers of the last move fill all but one file's worth of the quota


def test_workers(start_daemon, small_files):
    check_races([start_daemon({**WORKERS, **small_files})])


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_a_cluster_with_shared_locks(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 2}}) as cluster:
        check_races(cluster.nodes)
