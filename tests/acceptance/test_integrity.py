"""No front end delivers a damaged byte."""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon, callfs
from tests.support.damage import flip, sidecar_path
from tests.support.http import Answer, Client, file_target
from tests.support.startup import wait_for_jobs
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

CHUNK = 256 * 1024
SIZE = 6 * CHUNK + 17
DAMAGED = 5 * CHUNK

Damage = Callable[[int, int], tuple[str, bytes]]


def find_blob(daemon: Daemon, content: bytes, older=frozenset()) -> Path:
    """Return the blob with this content, although the garbage of other tests is being deleted."""
    for path in set(daemon.blobs()) - older:
        with suppress(FileNotFoundError):
            if path.stat().st_size == len(content) and path.read_bytes() == content:
                return path
    raise AssertionError("no blob has this content")


@pytest.fixture
def damage(daemon: Daemon, alice: Client, home: str) -> Iterator[Damage]:
    """Store a file of some size, flip one byte of its blob, and return its path and original content."""

    def store_damaged(size: int, offset: int) -> tuple[str, bytes]:
        # Other tests' files can have the same content if it is very short.
        content, older = os.urandom(size), set(daemon.blobs())
        alice.stored(f"{home}/f", content)
        flip(find_blob(daemon, content, older), offset)
        return f"{home}/f", content

    yield store_damaged
    alice.delete(f"{home}/f")


def assert_fails(request: Callable[[], Answer]) -> None:
    """Check that a request is refused or its response is aborted."""
    with suppress(EOFError, ConnectionResetError):
        assert request().status == 503


@pytest.mark.parametrize("size", [1, 20_000, CHUNK, SIZE])
def test_damage_at_the_start_sets_the_status(alice: Client, damage: Damage, size: int) -> None:
    path, _ = damage(size, 0)
    alice.get(path).refused(503, "CONTENT_LOST")


def test_later_damage_aborts_the_response(alice: Client, damage: Damage) -> None:
    """Once the copy is marked, full downloads are refused, but intact ranges still work."""
    path, content = damage(SIZE, SIZE - 1)
    with pytest.raises((EOFError, ConnectionResetError)):
        alice.get(path)

    def is_refused() -> bool:
        with suppress(EOFError, ConnectionResetError):
            return alice.get(path).refused(503, "CONTENT_LOST")
        return False

    eventually(is_refused)
    assert alice.get(path, headers={"Range": "bytes=0-99"}).body == content[:100]


def test_ranges(alice: Client, damage: Damage) -> None:
    path, content = damage(SIZE, DAMAGED + 100)
    alice.get(path, headers={"Range": f"bytes={DAMAGED}-{DAMAGED}"}).refused(503, "CONTENT_LOST")
    assert_fails(lambda: alice.get(path, headers={"Range": f"bytes=0-9,{DAMAGED - CHUNK}-"}))
    assert alice.get(path, headers={"Range": f"bytes=0-{DAMAGED - 1}"}).body == content[:DAMAGED]
    assert alice.get(path, headers={"Range": "bytes=-17"}).body == content[-17:]


@pytest.mark.http1
def test_only_intact_bytes_precede_the_abort(alice: Client, damage: Damage) -> None:
    path, content = damage(SIZE, DAMAGED)
    received = b""
    with alice.connect() as wire, suppress(ConnectionResetError):
        wire.send_request("GET", file_target(path), alice.authorization())
        assert wire.read_head().status == 200
        while data := wire.read_some(CHUNK):
            received += data
    assert content[:DAMAGED].startswith(received)


@pytest.mark.parametrize("front_end", ["webdav", "link", "archive"])
def test_other_downloads(alice: Client, home: str, damage: Damage, front_end: str) -> None:
    path, _ = damage(SIZE, DAMAGED)
    target = {
        "webdav": f"/dav{path}",
        "link": urlsplit(alice.link(path).json()["url"]).path,
        "archive": file_target(f"{home}/", "archive=zip"),
    }[front_end]
    assert_fails(lambda: alice.request("GET", target))


@pytest.mark.http1
def test_websocket(alice: Client, damage: Damage) -> None:
    path, content = damage(SIZE, DAMAGED)
    with WebSocket(alice, websocket_target(path, "mode=download")) as socket:
        frames, code = socket.receive_all()
    assert code != 1000
    assert content[:DAMAGED].startswith(b"".join(frame.payload for frame in frames))


def test_copy(alice: Client, home: str, damage: Damage) -> None:
    path, _ = damage(SIZE, DAMAGED)
    alice.post(f"{home}/copy", query=f"copy_from={path}").refused(503, "CONTENT_LOST")
    assert not alice.exists(f"{home}/copy")


def test_inline_content(start_daemon: StartDaemon) -> None:
    daemon = start_daemon({"backend": {"inline_max_size": 1000}})
    content = os.urandom(100)
    daemon.client().stored("/f", content)
    daemon.terminate()
    flip(daemon.database, daemon.database.read_bytes().index(content))
    client = daemon.start().client()
    client.get("/f").refused(503, "CONTENT_LOST")
    client.request("GET", urlsplit(client.link("/f").json()["url"]).path).refused(503, "CONTENT_LOST")


def test_doctor_counts_blobs_without_checksums(start_daemon: StartDaemon) -> None:
    daemon = start_daemon()
    wait_for_jobs(daemon, "scrub")  # its first pass would add the checksums again
    client, content = daemon.client(), os.urandom(SIZE)
    for path, data in (("/old", content), ("/new", content[1:]), ("/small", b"small")):
        client.stored(path, data)
    sidecar_path(daemon.blob_of(content)).unlink()
    assert "blobs without checksums on this disk: 1" in callfs("doctor", "-c", str(daemon.config_path)).stdout
    assert client.get("/old", headers={"Range": "bytes=1-2"}).body == content[1:3]
    assert "without checksums" not in callfs("doctor", "-c", str(daemon.config_path)).stdout


@pytest.mark.parametrize("selected", ["0-", "0-99"])
def test_a_large_file_without_checksums(start_daemon: StartDaemon, selected: str) -> None:
    """The setting of 0.7.0 that allowed unverified ranges no longer has an effect."""
    daemon = start_daemon({"integrity": {"strict": False}})
    wait_for_jobs(daemon, "scrub")
    client, content = daemon.client(), os.urandom(1 << 20) * 70
    client.stored("/video", content)
    sidecar_path(blob := daemon.blob_of(content)).unlink()
    flip(blob, 50)

    def code() -> str:
        answer = client.get("/video", headers={"Range": f"bytes={selected}"})
        assert answer.status == 503
        return answer.json()["code"]

    eventually(lambda: code() == "CONTENT_LOST", within_seconds=60)


@pytest.mark.redis
def test_through_another_node(tmp_path: Path) -> None:
    """The holder verifies the data that its peer splices to the client."""
    content, damaged = os.urandom(40 * CHUNK), 30 * CHUNK
    with running_cluster(tmp_path, "redis", nodes=2) as cluster:
        holder, other = cluster.nodes
        other.terminate()  # so that it receives no replica
        holder.client().stored("/f", content)
        flip(holder.blob_of(content), damaged)
        client = other.start().client()
        assert_fails(lambda: client.get("/f"))
        client.get("/f", headers={"Range": f"bytes={damaged}-"}).refused(503, "CONTENT_LOST")
        assert client.get("/f", headers={"Range": f"bytes=0-{damaged - 1}"}).body == content[:damaged]


@pytest.mark.redis
def test_small_files_through_another_node(tmp_path: Path) -> None:
    """Content that arrives in a batch is verified, and another copy replaces a damaged one."""
    contents = {path: os.urandom(1024) for path in ("/intact", "/damaged", "/lost")}
    with running_cluster(tmp_path, "redis") as cluster:
        first, second, other = cluster.nodes
        other.terminate()  # so that it receives no replica
        for path, content in contents.items():
            first.client().stored(path, content)
        for node, path in ((first, "/damaged"), (first, "/lost"), (second, "/lost")):
            flip(node.blob_of(contents[path]), 0)
        client = other.start().client()
        for path in ("/intact", "/damaged"):
            assert client.get(path).body == contents[path]
        client.get("/lost").refused(503, "CONTENT_LOST")
        eventually(
            lambda: any(event["route"] == "/v1/internal/blob-batch" for event in first.access_events()),
            what="the access event of the batch",
        )
