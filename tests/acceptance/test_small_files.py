"""Small files in the metadata store (``backend.inline_max_size``), as clients and operators see them."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.acceptance.conftest import SMALL_BYTES as LIMIT
from tests.acceptance.conftest import StartDaemon
from tests.support.daemon import callfs
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target


def test_served_as_others(start_daemon: StartDaemon, small_files: dict[str, Any]) -> None:
    """They make no blob, say that they are inline, and are read, cut, copied and found again as any other."""
    daemon = start_daemon(small_files)
    alice = daemon.client()
    content = b"0123456789" * (LIMIT // 10)
    alice.stored("/d/sent-at-once", content)
    alice.stored("/d/sent-in-pieces", [content[:5], content[5:]])
    assert alice.put("/d/copy", query="copy_from=/d/sent-at-once").status == 201
    assert daemon.blobs() == []
    daemon.kill()
    daemon.start()
    alice = daemon.client()
    for name in ("sent-at-once", "sent-in-pieces", "copy"):
        answer = alice.get(f"/d/{name}")
        assert (answer.body, answer["X-CallFS-Backend"]) == (content, "inline")
        assert alice.get(f"/d/{name}", headers={"Range": "bytes=3-6"}).body == b"3456"
        assert alice.get(f"/d/{name}", headers={"If-None-Match": answer["ETag"]}).status == 304
        token = alice.link(f"/d/{name}").json()["token"]
        assert daemon.client(None).request("GET", f"/download/{token}").body == content
        with WebSocket(alice, websocket_target(f"/d/{name}")) as connection:
            frames, code = connection.receive_all()
            assert (b"".join(frame.payload for frame in frames), code) == (content, 1000)
    assert daemon.fsck("--deep").returncode == 0


def test_border(start_daemon: StartDaemon, small_files: dict[str, Any]) -> None:
    """One byte more makes a blob, which stays one when its content gets shorter; so does a backend by name."""
    small_files["backend"]["garbage_delay"] = 0
    daemon = start_daemon(small_files)
    alice = daemon.client()
    for body in (b"x" * (LIMIT + 1), [b"x" * LIMIT, b"x"]):
        path = alice.stored(f"/{type(body).__name__}", body)
        assert alice.head(path)["X-CallFS-Backend"] == "localfs"
        alice.stored(path, b"short")
        assert alice.head(path)["X-CallFS-Backend"] == "localfs"
    assert alice.put("/named", b"short", query="backend=localfs").status == 201
    assert alice.head("/named")["X-CallFS-Backend"] == "localfs"
    eventually(lambda: len(daemon.blobs()) == 3, what="the removal of replaced bytes")


def test_outgrown(start_daemon: StartDaemon, small_files: dict[str, Any]) -> None:
    """A file becomes a blob when it gets longer than the border, and its old bytes are gone from the store."""
    daemon = start_daemon(small_files)
    alice = daemon.client()
    for content, place in ((b"short", "inline"), (b"other", "inline"), (b"x" * (LIMIT + 1), "localfs")):
        alice.stored("/f", content)
        answer = alice.get("/f")
        assert (answer.body, answer["X-CallFS-Backend"]) == (content, place)
    assert len(daemon.blobs()) == 1
    assert daemon.fsck("--deep").returncode == 0


@pytest.mark.parametrize("small_files", ["postgres", "redis"], indirect=True)
def test_every_node_has_them(start_daemon: StartDaemon, small_files: dict[str, Any]) -> None:
    """Each answers by itself, also when the node that took them is gone for good, and has nothing to be drained."""
    first = start_daemon(small_files)
    second = start_daemon({**small_files, "instance_discovery": {"instance_id": "node-2"}})
    first.client().stored("/f", b"small")
    assert first.terminate() == 0
    answer = second.client().get("/f")
    assert (answer.body, answer["X-CallFS-Instance-ID"]) == (b"small", "node-2")
    done = callfs("node", "forget", "--force", "node-1", "-c", str(second.config_path), folder=second.folder)
    assert done.returncode == 0, done.stderr
    assert second.client().content("/f") == b"small"


def test_off_unless_wanted(start_daemon: StartDaemon) -> None:
    """Without the setting each file is a blob."""
    daemon = start_daemon()
    path = daemon.client().stored("/f", b"x")
    assert daemon.client().head(path)["X-CallFS-Backend"] == "localfs"
    assert len(daemon.blobs()) == 1


def test_auto(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """With the setting of a new configuration, the operator's commands handle inline files and report the truth."""
    erasure = {"enabled": True, "automatic": True, "min_file_size": 1}
    daemon = start_daemon({"backend": {"inline_max_size": "auto"}, "erasure": erasure})

    def output(*arguments: str) -> str:
        done = callfs(*arguments, "-c", str(daemon.config_path), folder=daemon.folder)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    alice = daemon.client()
    contents = {"/d/small": b"s" * 16384, "/d/large": b"l" * 16385}
    for path, content in contents.items():
        alice.stored(path, content)
    assert alice.put("/pinned", b"p", "erasure=true").status == 201
    assert alice.head("/pinned")["X-CallFS-Backend"] == "erasure"
    estimate = output("policy", "set", "/d", "--survive", "1", "--shards", "2+1", "--shards-from", "1B")
    assert "2 files: 24.0 KiB on disks now, 24.0 KiB afterwards" in estimate
    output("redundancy", "status", "--wait", "30")
    assert [alice.head(path)["X-CallFS-Backend"] for path in contents] == ["inline", "erasure"]
    assert "Stored inline" in output("where", "/d/small")
    assert alice.request("GET", "/v1/usage/d").json()["bytes"] == 16384 + 16385
    output("export", str(tmp_path / "export"))
    assert (tmp_path / "export/d/small").read_bytes() == contents["/d/small"]

    daemon.terminate()
    daemon.database.unlink()
    done = daemon.fsck("--rebuild-metadata", "--json")
    report = json.loads(done.stdout)
    assert (done.returncode, report["files"], report["messages"]) == (1, 2, ["Rebuilt the metadata of 2 files."])
    assert (report["exit_status"], "stored inline" in report["errors"][0]["message"]) == (1, True)
    assert "files of up to 16.0 KiB were stored inline in the lost metadata" in done.stderr
    assert daemon.start().client().names("/d") == ["large"]
