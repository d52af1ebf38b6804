"""Uploads that can be resumed, by tus 1.0."""

import hashlib
import os
import random
import time
from base64 import b64encode
from pathlib import Path

import pytest

from tests.acceptance.conftest import SMALL_BYTES, StartDaemon
from tests.acceptance.test_crash import SIGKILLED, start_failing
from tests.acceptance.test_webdav import LOCK, asked
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.tus import BYTES, UPLOADS, VERSION, add, begun, create, look, offset_of, said
from tests.support.waiting import eventually

CONTENT = random.Random("uploads").randbytes(300_000)


def on_disk(daemon: Daemon, url: str) -> Path:
    """The file that has the bytes of an unfinished upload."""
    return daemon.root / "uploads" / url.rpartition("/")[2].partition(".")[0]


def test_in_two_parts(alice: Client, home: str) -> None:
    """A file is there with its last byte, and not before; it has the type and the time that were said."""
    path = f"{home}/a film ä.mp4"
    url = begun(alice, len(CONTENT), path=path, filetype="video/mp4", mtime="1750000000000")
    first = add(alice, url, 0, CONTENT[:100_000])
    assert (first.status, first["Upload-Offset"], first["Tus-Resumable"]) == (204, "100000", "1.0.0")
    assert "GMT" in first["Upload-Expires"]
    assert not alice.exists(path)
    seen = look(alice, url)
    assert (seen["Upload-Offset"], seen["Upload-Length"], seen["Cache-Control"]) == ("100000", "300000", "no-store")
    assert seen["Upload-Metadata"].startswith("path ")
    last = add(alice, url, 100_000, [CONTENT[100_000:250_000], CONTENT[250_000:]])
    assert (last.status, last["Upload-Offset"]) == (204, "300000")
    stored = alice.get(path)
    assert stored.body == CONTENT
    assert (stored["Content-Type"], stored["ETag"]) == ("video/mp4", last["ETag"])
    assert stored["X-CallFS-MTime"] == "2025-06-15T15:06:40.000000Z"
    assert stored["Repr-Digest"] == f"sha-256=:{b64encode(hashlib.sha256(CONTENT).digest()).decode()}:"
    assert offset_of(alice, url) == 300_000, "who lost the last answer finds out"


@pytest.mark.parametrize("size", [0, 1, SMALL_BYTES, 40_000])
def test_all_at_once(alice: Client, home: str, size: int) -> None:
    """The bytes may come with the request that begins the upload."""
    answer = create(alice, size, body=CONTENT[:size], directory=home, filename="f")
    assert (answer.status, answer["Upload-Offset"]) == (201, str(size))
    assert answer["X-CallFS-Path"] == f"{home}/f"
    assert alice.content(f"{home}/f") == CONTENT[:size]


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"filename": "a"}, "/a"),
        ({"name": "a", "relativePath": "null"}, "/a"),
        ({"relativePath": "/x/y/a", "name": "b"}, "/x/y/a"),
        ({"filename": "", "name": "a"}, "/a"),
    ],
)
def test_where_the_file_goes(alice: Client, home: str, fields: dict[str, str], path: str) -> None:
    """Clients say it in different ways."""
    answer = create(alice, 1, body=b"x", directory=home, **fields)
    assert answer["X-CallFS-Path"] == home + path


def test_capabilities(nobody: Client) -> None:
    """OPTIONS says what the server can, to everybody, and nothing of what is there."""
    answers = [nobody.request("OPTIONS", target) for target in ("/v1/uploads", "/v1/uploads/", "/v1/uploads/none")]
    for answer in answers:
        assert (answer.status, answer["Tus-Version"], answer["Tus-Resumable"]) == (204, "1.0.0", "1.0.0")
        assert {"concatenation", "creation-defer-length"} <= set(answer["Tus-Extension"].split(","))
        assert answer["Tus-Checksum-Algorithm"] == "sha1,sha256,sha512"
        assert answer["Tus-Max-Size"] == str(5 << 40)
    assert nobody.request("OPTIONS", "/v1/files/x").get("Tus-Version") is None


def test_refused_at_the_beginning(alice: Client, bob: Client, home: str) -> None:
    """What can't be finished isn't begun; a refusal has no Location."""
    alice.stored(f"{home}/there")
    refusals = [
        create(alice, 1).refused(400, "BAD_REQUEST"),
        create(alice, 1, path=f"{home}/folder/").refused(400, "BAD_REQUEST"),
        create(alice, 1, path="/../x").refused(400, "INVALID_PATH"),
        create(alice, 1, path=f"{home}/there").refused(412, "PRECONDITION_FAILED"),
        create(alice, 1, path=f"{home}/there/below").refused(412, "PRECONDITION_FAILED"),
        create(alice, 1, {"If-Match": '"other"'}, path=f"{home}/there").refused(412, "PRECONDITION_FAILED"),
        create(bob, 1, path=f"{home}/there", overwrite="true").refused(403, "PERMISSION_DENIED"),
        create(alice, 1 << 43, path=f"{home}/f").refused(413, "PAYLOAD_TOO_LARGE"),
        create(alice, 1, {"Tus-Resumable": "0.2.2"}, path=f"{home}/f").refused(412, "PRECONDITION_FAILED"),
        create(alice, 1, {"Upload-Metadata": "path %"}).refused(400, "BAD_REQUEST"),
        create(alice, 1, {"Upload-Length": "many"}, path=f"{home}/f").refused(400, "BAD_REQUEST"),
        create(alice, 1, {"Upload-Defer-Length": "1"}, path=f"{home}/f").refused(400, "BAD_REQUEST"),
        create(alice, None, {"Upload-Defer-Length": "0"}, path=f"{home}/f").refused(400, "BAD_REQUEST"),
        create(alice, None, path=f"{home}/there").refused(412, "PRECONDITION_FAILED"),
    ]
    assert all(refusals)
    assert create(alice, 1, path=f"{home}/there").get("Location") is None
    assert create(alice, 3, path=f"{home}/there", overwrite="true", body=b"new").status == 201
    assert alice.content(f"{home}/there") == b"new"


def test_version_in_every_response(alice: Client, nobody: Client, home: str) -> None:
    """Requests that never reach the route get the protocol version too."""
    url = begun(alice, 1, path=f"{home}/f")
    answers = (create(nobody, 1), look(nobody, url), alice.request("PUT", url, b"", VERSION))
    assert [(each.status, each["Tus-Resumable"]) for each in answers] == [(401, "1.0.0")] * 2 + [(405, "1.0.0")]


def test_chunked_creation(alice: Client, home: str) -> None:
    """An empty chunked body needs no content type."""
    headers = {**VERSION, "Upload-Length": "1", "Upload-Metadata": said({"path": f"{home}/f"})}
    assert [alice.request("POST", UPLOADS, iter(body), headers).status for body in ([], [b"x"])] == [201, 415]


def test_unmodified_since(alice: Client, home: str) -> None:
    """A file that was written later counts as modified, even with an older mtime."""
    assert create(alice, 1, body=b"x", path=f"{home}/f", mtime="1000").status == 201
    condition = {"If-Unmodified-Since": "Sun, 09 Sep 2001 01:46:40 GMT"}
    assert create(alice, 1, condition, path=f"{home}/f").refused(412, "PRECONDITION_FAILED")


def test_refused_on_the_way(alice: Client, bob: Client, home: str) -> None:
    """A wrong offset is 409, and nothing else is; another's upload isn't there."""
    url = begun(alice, 10, path=f"{home}/f")
    assert add(alice, url, 3, b"x").refused(409, "CONFLICT")
    assert add(alice, url, 0, b"x" * 11).refused(413, "PAYLOAD_TOO_LARGE")
    assert add(alice, url, 0, [b"x" * 11]).refused(413, "PAYLOAD_TOO_LARGE")
    for wrong in ("text/plain", "application/octet-stream"):
        assert add(alice, url, 0, b"x", {"Content-Type": wrong}).refused(415, "UNSUPPORTED_MEDIA_TYPE")
    assert add(bob, url, 0, b"x").refused(404, "FILE_NOT_FOUND")
    assert look(bob, url).status == 404
    assert bob.request("DELETE", url, None, VERSION).status == 404
    assert offset_of(alice, url) == 0
    assert add(alice, url, 0, b"0123456789", {"X-HTTP-Method-Override": "PATCH"}, "POST").status == 204
    assert alice.content(f"{home}/f") == b"0123456789"


def test_length_that_comes_later(alice: Client, home: str, daemon: Daemon) -> None:
    """What comes from a pipe says at its end how long it was; until then there is no file."""
    url = begun(alice, None, path=f"{home}/f")
    for part in (CONTENT[:100_000], CONTENT[100_000:]):
        answer = look(alice, url)
        assert (answer["Upload-Defer-Length"], answer.get("Upload-Length")) == ("1", None)
        assert add(alice, url, int(answer["Upload-Offset"]), [part]).status == 204
    assert alice.head(f"{home}/f").status == 404
    for length, status in ((len(CONTENT) - 1, 400), (1 << 43, 413)):
        assert add(alice, url, len(CONTENT), b"", {"Upload-Length": str(length)}).status == status
    last = {"Upload-Length": str(len(CONTENT))}
    assert add(alice, url, len(CONTENT), b"", last)["ETag"] == alice.head(f"{home}/f")["ETag"]
    assert alice.content(f"{home}/f") == CONTENT
    assert add(alice, url, len(CONTENT), b"", last).status == 204
    assert not on_disk(daemon, url).exists()


def test_length_with_the_last_part(alice: Client, home: str) -> None:
    """The length can come with the last bytes, and doesn't change any more; nothing at all is an empty file."""
    url = begun(alice, None, path=f"{home}/f")
    assert add(alice, url, 0, b"012", {"Upload-Length": "5"}).status == 204
    assert look(alice, url)["Upload-Length"] == "5"
    assert add(alice, url, 3, b"34", {"Upload-Length": "6"}).refused(400, "BAD_REQUEST")
    assert add(alice, url, 3, b"345").refused(413, "PAYLOAD_TOO_LARGE")
    assert add(alice, url, 3, b"34", {"Upload-Length": "5"}).status == 204
    assert alice.content(f"{home}/f") == b"01234"
    assert add(alice, begun(alice, None, path=f"{home}/none"), 0, b"", {"Upload-Length": "0"}).status == 204
    assert alice.content(f"{home}/none") == b""


def test_refused_at_the_end(alice: Client, home: str) -> None:
    """The last byte is refused where a PUT would be, and the upload is gone then."""
    url = begun(alice, 10, path=f"{home}/f")
    alice.stored(f"{home}/f", b"faster")
    assert add(alice, url, 0, b"0123456789").refused(412, "PRECONDITION_FAILED")
    assert look(alice, url).status == 404
    assert alice.content(f"{home}/f") == b"faster"


def test_locked(alice: Client, home: str) -> None:
    """None is begun for a file that is locked; a complete one waits for the end of a lock that came meanwhile."""
    path = alice.stored(f"{home}/f", b"old")
    url = begun(alice, 3, path=path, overwrite="true")
    token = asked(alice, "LOCK", path, LOCK, Timeout="Second-600")["Lock-Token"]
    assert create(alice, 3, path=path, overwrite="true").refused(412, "PRECONDITION_FAILED")
    assert add(alice, url, 0, b"new").refused(423, "RESOURCE_LOCKED")
    assert look(alice, url).status == 423
    assert alice.content(path) == b"old"
    known = {"If": f"({token})"}
    assert create(alice, 5, known, path=path).refused(412, "PRECONDITION_FAILED"), "it is there"
    assert create(alice, 5, known, b"known", path=path, overwrite="true", mtime="1000").status == 201
    assert alice.head(path)["X-CallFS-MTime"] == "1970-01-01T00:00:01.000000Z"
    assert asked(alice, "UNLOCK", path, Lock_Token=token).status == 204
    assert offset_of(alice, url) == 3
    assert alice.content(path) == b"new"


def test_ended(alice: Client, home: str, daemon: Daemon) -> None:
    """DELETE takes an upload away with its bytes."""
    url = begun(alice, len(CONTENT), path=f"{home}/f")
    add(alice, url, 0, CONTENT[:1000])
    assert on_disk(daemon, url).exists()
    assert alice.request("DELETE", url, None, VERSION).status == 204
    assert not on_disk(daemon, url).exists()
    assert look(alice, url).status == 404
    assert alice.request("DELETE", url, None, VERSION).status == 404


@pytest.mark.http1
@pytest.mark.parametrize("algorithm", ["sha1", "sha256", "sha512"])
def test_checksums(alice: Client, home: str, daemon: Daemon, algorithm: str) -> None:
    """A part with a checksum counts as a whole or not at all."""
    url = begun(alice, 10, path=f"{home}/f")
    good = {"Upload-Checksum": f"{algorithm} {b64encode(hashlib.new(algorithm, b'01234').digest()).decode()}"}
    with alice.connect() as wire:
        headers = {**alice.authorization(), **BYTES, **good, "Upload-Offset": "0", "Content-Length": "5"}
        wire.send_request("PATCH", url, headers)
        wire.send(b"0123")
        eventually(lambda: on_disk(daemon, url).stat().st_size >= 4)
    assert offset_of(alice, url) == 0
    damaged = add(alice, url, 0, b"01x34", good)
    assert (damaged.status, damaged.code) == (460, "CHECKSUM_MISMATCH")
    assert offset_of(alice, url) == 0
    assert add(alice, url, 0, b"01234", good).status == 204
    assert add(alice, url, 5, b"5", {"Upload-Checksum": "md5 AA=="}).refused(400, "BAD_REQUEST")
    assert add(alice, url, 5, b"56789").status == 204
    assert alice.content(f"{home}/f") == b"0123456789"


@pytest.mark.http1
def test_taken_over(alice: Client, home: str, daemon: Daemon) -> None:
    """A new request ends one whose client may be gone, and goes on behind what that one brought."""
    url = begun(alice, len(CONTENT), path=f"{home}/f")
    other = alice.twin()
    with alice.connect() as wire:
        headers = {**alice.authorization(), **BYTES, "Upload-Offset": "0", "Content-Length": str(len(CONTENT))}
        wire.send_request("PATCH", url, headers)
        wire.send(CONTENT[:200_000])
        eventually(lambda: on_disk(daemon, url).stat().st_size == 200_000)
        assert offset_of(other, url) == 200_000
        refused = wire.read_answer("PATCH")
        assert refused.refused(423, "RESOURCE_LOCKED")
        assert refused["Retry-After"]
    assert add(other, url, 200_000, CONTENT[200_000:]).status == 204
    other.close()
    assert alice.content(f"{home}/f") == CONTENT


def test_joined(alice: Client, bob: Client, home: str, daemon: Daemon) -> None:
    """Parts, which need no name, make one file in the order that is asked for; then they are gone."""
    parts = [begun(alice, 100_000, {"Upload-Concat": "partial"}) for _ in range(3)]
    for number, url in enumerate(parts[1:], 1):
        add(alice, url, 0, CONTENT[number * 100_000 :][:100_000])
    final = {"Upload-Concat": f"final;{parts[0]} {daemon.origin}{parts[1]} {parts[2]}"}
    assert create(alice, 0, final, path=f"{home}/f").refused(400, "BAD_REQUEST"), "the first isn't finished"
    assert add(alice, parts[0], 0, CONTENT[:100_000]).status == 204
    seen = look(alice, parts[0])
    assert (seen["Upload-Concat"], seen["Upload-Offset"]) == ("partial", "100000")
    assert create(bob, 0, final, path=f"{home}/f").refused(404, "FILE_NOT_FOUND")
    joined = create(alice, 0, final, path=f"{home}/f")
    assert (joined.status, joined["Upload-Offset"], joined["X-CallFS-Path"]) == (201, "300000", f"{home}/f")
    assert alice.content(f"{home}/f") == CONTENT
    assert look(alice, joined["Location"])["Upload-Concat"] == final["Upload-Concat"]
    assert [look(alice, url).status for url in parts] == [404] * 3
    for offset in (0, 300_000):
        assert add(alice, joined["Location"], offset, b"x").refused(403, "PERMISSION_DENIED")


def test_killed(start_daemon: StartDaemon) -> None:
    """What was answered for is there after the process was killed, at whichever step, and the upload goes on."""
    daemon = start_daemon({"erasure": {"enabled": True}})
    for number, (step, place) in enumerate(
        [
            ("upload.synced", {}),
            ("write.before_command", {}),
            ("write.after_command", {}),
            ("write.after_command", {"X-CallFS-Erasure": "true"}),
            ("metadata.after_commit", {"X-CallFS-Erasure": "true"}),
        ]
    ):
        client = daemon.client()
        url = begun(client, len(CONTENT), place, path=f"/{number}")
        assert add(client, url, 0, CONTENT[:100_000]).status == 204
        assert daemon.terminate() == 0
        start_failing(daemon, step)
        with daemon.client().connect() as wire:
            length = len(CONTENT) - 100_000
            headers = {**client.authorization(), **BYTES, "Upload-Offset": "100000", "Content-Length": str(length)}
            wire.send_request("PATCH", url, headers)
            wire.send_while_unanswered([CONTENT[100_000:]])
            wire.read_to_end()
        assert daemon.wait_ended() == SIGKILLED, f"{step} was never reached"
        daemon.start()
        client = daemon.client()
        offset = offset_of(client, url)
        if offset < len(CONTENT):
            assert step == "upload.synced"
            assert offset == 100_000
            assert add(client, url, offset, CONTENT[offset:]).status == 204
        assert client.content(f"/{number}") == CONTENT
    done = daemon.fsck("--deep")
    assert done.returncode == 0, done.stdout + done.stderr
    assert [path.name for path in (daemon.root / "uploads").iterdir()] == ["results"]


def test_killed_while_publishing_from_memory(start_daemon: StartDaemon) -> None:
    """A small file is published before any of it is in its upload. A client still learns what has happened."""
    daemon, content = start_daemon(), CONTENT[:20_000]
    for path, step, overwrite, status, offset in [
        ("/early", "write.before_command", "false", 200, "0"),
        ("/late", "write.after_command", "false", 200, "20000"),
        ("/replaced", "write.after_command", "true", 404, None),
    ]:
        url = begun(daemon.client(), len(content), path=path, overwrite=overwrite)
        assert daemon.terminate() == 0
        start_failing(daemon, step)
        with daemon.client().connect() as wire:
            headers = {**daemon.client().authorization(), **BYTES, "Upload-Offset": "0", "Content-Length": "20000"}
            wire.send_request("PATCH", url, headers)
            wire.send_while_unanswered([content])
            wire.read_to_end()
        assert daemon.wait_ended() == SIGKILLED, f"{step} was never reached"
        client = daemon.start().client()
        if offset is None:
            assert client.request("PUT", f"/v1/files{path}", b"newer").status < 300
        answer = look(client, url)
        assert answer.status == status
        if offset is not None:
            assert answer["Upload-Offset"] == offset
        assert add(client, url, 0, content).status == {"0": 204, "20000": 409, None: 404}[offset]
        assert client.content(path) == (b"newer" if offset is None else content)
    assert [path.name for path in (daemon.root / "uploads").iterdir()] == ["results"]


def test_too_old(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """An upload to which nothing is added ends, and its bytes go; the audit log has had its path."""
    audit = tmp_path / "audit.log"
    daemon = start_daemon({"server": {"upload_expiry": "1s"}, "log": {"audit_path": str(audit)}})
    url = begun(daemon.client(), 10, path="/f")
    assert add(daemon.client(), url, 0, b"01234").status == 204
    eventually(lambda: audit.read_text().count('"path":"/f"') == 2)
    eventually(lambda: os.stat(f"{on_disk(daemon, url)}.log").st_mtime < time.time() - 1)
    daemon.restart()
    eventually(lambda: not on_disk(daemon, url).exists())
    assert look(daemon.client(), url).status == 404
