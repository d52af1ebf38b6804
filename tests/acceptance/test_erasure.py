"""Files in shards, as real daemons keep them."""

import hashlib
import itertools
import os
import random
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

import callfs as package
from tests.acceptance.conftest import ROOMY_LIMITS, StartDaemon, shown_on_failure
from tests.support.cluster import KINDS, Cluster, at_once, running_cluster
from tests.support.daemon import Daemon, callfs
from tests.support.http import Client
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

CODING = {"erasure": {"enabled": True}, "backend": {"garbage_delay": "1s"}}
STRIPE_BYTES = 4 * 256 * 1024
CONTENT = random.Random(12).randbytes(3 * STRIPE_BYTES + 12_345)
SHARD_CLIENT = Path(package.__file__).parents[1] / "docs" / "shard_client.py"


def rebuilt(daemon: Daemon, path: str, target: Path) -> bytes:
    """The file as the client of the documentation puts it together."""
    subprocess.run(
        [sys.executable, str(SHARD_CLIENT), f"http://{daemon.host}:{daemon.port}", path, str(target)],
        env={**os.environ, "CALLFS_KEY": daemon.keys["alice"]},
        check=True,
        timeout=60,
    )
    return target.read_bytes()


class TestOneNode:
    @pytest.fixture
    def daemon(self, start_daemon: StartDaemon) -> Daemon:
        """A node that codes files, in several processes."""
        return start_daemon({**CODING, "server": {"workers": 3}})

    def test_the_documented_client(self, daemon: Daemon, tmp_path: Path) -> None:
        """It has nothing but the manifest and its URLs, and rebuilds the file without two of the shards."""
        client = daemon.client()
        for path, size in (("/a b/disk.img", len(CONTENT)), ("/small", 1), ("/empty", 0)):
            assert client.put(path, CONTENT[:size], "erasure=true").status == 201
            assert rebuilt(daemon, path, tmp_path / "rebuilt") == CONTENT[:size]
        shards = [blob for blob in daemon.blobs() if blob.stat().st_size > STRIPE_BYTES // 4]
        assert len(shards) == 6
        for shard in shards[:2]:
            shard.unlink()
        assert rebuilt(daemon, "/a b/disk.img", tmp_path / "rebuilt") == CONTENT
        assert client.content("/a b/disk.img") == CONTENT

    def test_damage(self, daemon: Daemon) -> None:
        """Flipped bits and cut files are made good, for good; more than parity can make good is 503."""
        client = daemon.client()
        assert client.put("/f", CONTENT, "erasure=true").status == 201
        # Two with data: parity that nothing needs isn't read.
        shards = {hashlib.sha256(blob.read_bytes()).hexdigest(): blob for blob in daemon.blobs()}
        manifest = client.get("/f", "manifest=true").json()
        first, second = (shards[shard["checksum"]] for shard in manifest["shards"][:2])
        with first.open("r+b") as file:
            file.seek(300_000)
            byte = file.read(1)
            file.seek(300_000)
            file.write(bytes([byte[0] ^ 4]))
        os.truncate(second, 5)
        assert client.content("/f") == CONTENT
        assert client.get("/f", headers={"Range": "bytes=1048570-1048580"}).body == CONTENT[1048570:1048581]
        damaged = {first, second}
        eventually(lambda: len(daemon.blobs()) == 6 and not damaged & {*daemon.blobs()}, within_seconds=60)
        assert client.content("/f") == CONTENT
        for shard in daemon.blobs()[:3]:
            shard.unlink()
        answer = client.get("/f")
        assert (answer.status, answer.code, answer.get("Retry-After")) == (503, "CONTENT_LOST", None)
        assert client.exists("/f")

    def test_nothing_is_left_behind(self, daemon: Daemon) -> None:
        """Replaced and deleted shards go, those of a file stay, also over a kill."""
        client = daemon.client()
        for body in (CONTENT, CONTENT[1:], CONTENT[2:]):
            assert client.put("/f", body, "erasure=true").status in (200, 201)
        daemon.kill()
        daemon.start()
        eventually(lambda: len(daemon.blobs()) == 6, within_seconds=30)
        assert daemon.client().content("/f") == CONTENT[2:]
        assert daemon.fsck().returncode == 0
        assert daemon.client().delete("/f").status == 204
        eventually(lambda: not daemon.blobs(), within_seconds=30)

    def test_as_any_other_file(self, daemon: Daemon) -> None:
        """A WebSocket replaces it and reads it, in a folder that was renamed; conditions and ranges hold."""
        client = daemon.client()
        assert client.put("/d/f", CONTENT, "erasure=true").status == 201
        assert client.patch("/d", name="e").status == 200
        new = CONTENT[::-1]
        with WebSocket(client, websocket_target("/e/f", f"mode=upload&size={len(new)}")) as connection:
            for start in range(0, len(new), 50_000):
                connection.send(new[start : start + 50_000])
            assert connection.receive_all()[1] == 1000
        with WebSocket(client, websocket_target("/e/f")) as connection:
            frames, code = connection.receive_all()
        assert (b"".join(received.payload for received in frames), code) == (new, 1000)
        head = client.head("/e/f")
        assert head["X-CallFS-Backend"] == "erasure"
        assert client.get("/e/f", headers={"If-None-Match": head["ETag"]}).status == 304
        assert client.put("/e/f", b"", headers={"If-Match": '"another"'}).status == 412
        part = client.get("/e/f", headers={"Range": "bytes=-70000", "If-Range": head["ETag"]})
        assert (part.status, part.body) == (206, new[-70_000:])

    def test_it_goes_on_without_coding(self, daemon: Daemon) -> None:
        """Switched off, what is coded can be read and replaced, and nothing new is coded."""
        assert daemon.client().put("/f", CONTENT, "erasure=true").status == 201
        daemon.terminate()
        daemon.write_config({"erasure": {"enabled": False}})
        daemon.start()
        client = daemon.client()
        assert client.content("/f") == CONTENT
        assert client.put("/f", CONTENT[1:]).status == 200
        assert client.head("/f").get("X-CallFS-Backend") == "erasure"
        assert client.put("/g", b"x", "erasure=true").refused(400, "BAD_REQUEST")


def survives_a_kill(first: Daemon, second: Daemon, victim: Daemon) -> None:
    """Kill a node during uploads through the others, which fail neither at writing nor at reading."""
    assert first.client().put("/before", CONTENT, "erasure=true")["X-CallFS-Erasure-Tolerance"] == "1"
    killed = threading.Event()

    def slow_body() -> Iterator[bytes]:
        for start in range(0, len(CONTENT), 500_000):
            yield CONTENT[start : start + 500_000]
            if start == 1_000_000:
                assert killed.wait(30)

    def write(node: Daemon, path: str) -> int:
        return node.client().put(path, slow_body(), "erasure=true").status

    def kill() -> int:
        victim.kill()
        killed.set()
        return 201

    assert at_once([lambda: write(first, "/a"), lambda: write(second, "/b"), kill]) == [201] * 3
    for node in (first, second):
        for path in ("/before", "/a", "/b"):
            assert hashlib.sha256(node.client().content(path)).digest() == hashlib.sha256(CONTENT).digest()
        assert node.client().put(f"/{node.port}", CONTENT, "erasure=true").status == 201
    victim.start()
    assert victim.client().content("/a") == CONTENT


@pytest.mark.slow
class TestThreeNodes:
    @pytest.fixture(params=KINDS)
    def cluster(self, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
        """Three nodes that code files."""
        settings = {**CODING, "server": {"file_op_timeout": "2s"}}
        with running_cluster(tmp_path, request.param, settings=settings) as cluster:
            for node in cluster.nodes:
                shown_on_failure(request, node)
            yield cluster

    def test_a_node_is_killed(self, cluster: Cluster) -> None:
        """During uploads and downloads through the others: no client sees an error."""
        survives_a_kill(*cluster.nodes)

    def test_two_of_three_are_away(self, cluster: Cluster) -> None:
        """503 before the first byte, in a few seconds; the file is back with the nodes."""
        first, *others = cluster.nodes
        client: Client = first.client()
        assert client.put("/f", CONTENT, "erasure=true").status == 201
        for node in others:
            node.kill()
        assert client.get("/f").refused(503, "INSUFFICIENT_SHARDS")
        for node in others:
            node.start()
        eventually(lambda: client.get("/f").body == CONTENT, within_seconds=30)


@pytest.mark.full  # test_a_node_is_lost also kills a Raft node under load
def test_with_metadata_in_a_raft_cluster(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """It is the same where the nodes keep the metadata themselves."""
    with running_raft_cluster(tmp_path, settings=CODING) as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        survives_a_kill(*cluster.followers(), cluster.leader())


@contextmanager
def clients_of(*nodes: Daemon) -> Iterator[None]:
    """Upload and download files in shards through each of these nodes all the time, without a single error."""
    over, failures, rounds = threading.Event(), list[object](), Counter[Daemon]()

    def transfer(node: Daemon) -> None:
        client = node.client()
        for number in itertools.count():
            path, content = f"/clients/{node.port}/{number % 4}", CONTENT[number % 1000 :]
            written = client.put(path, content, "erasure=true")
            read = client.get(path)
            if written.status not in (200, 201) or read.status != 200 or read.body != content:
                failures.append((path, written, written.body[:300], read, read.body[:300]))
            rounds[node] += 1
            if over.wait(0.1):
                return

    threads = [threading.Thread(target=transfer, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()
    assert not failures
    assert all(rounds[node] for node in nodes)


@pytest.mark.slow
@pytest.mark.full_if(kind="postgres", is_killed=True)
@pytest.mark.parametrize(("kind", "is_killed"), [("postgres", True), ("postgres", False), ("raft", True)])
def test_a_node_is_lost(request: pytest.FixtureRequest, tmp_path: Path, kind: str, is_killed: bool) -> None:
    """
    With its data folder, or only that, while clients go on at the others: none sees an error, and all comes back by
    itself.
    """
    coding = {
        # 4+2 shards would not be rebuilt, because they are no safer on two nodes.
        "erasure": {"enabled": True, "repair_delay": "3s", "data_shards": 2, "parity_shards": 2},
        "server": {"file_op_timeout": "2s"},
        "limits": ROOMY_LIMITS,
    }
    running: AbstractContextManager[Cluster] = (
        running_raft_cluster(tmp_path, settings=coding)
        if kind == "raft"
        else running_cluster(tmp_path, kind, settings=coding)
    )

    def status(node: Daemon):
        return callfs("erasure", "status", "-c", str(node.config_path))

    def is_whole(node: Daemon) -> bool:
        return status(node).stdout.endswith(" erasure-coded files, 0 with missing shards.\n")

    with running as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        first, second, victim = cluster.nodes
        for number in range(4):
            assert first.client().put(f"/{number}", CONTENT[number:], "erasure=true").status == 201
        with clients_of(first, second):
            if is_killed:
                victim.kill()
            # Deleting the directory would race with the writes of a node that is still running.
            victim.root.rename(victim.root.with_name("lost"))
            eventually(lambda: is_whole(first), within_seconds=90)
        eventually(lambda: "at risk" not in status(first).stderr, within_seconds=30)
        for number in range(4):
            assert second.client().content(f"/{number}") == CONTENT[number:]
