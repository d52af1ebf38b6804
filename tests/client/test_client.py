"""What a program does with a client, on a real daemon."""

import io
import os
import random
import subprocess
import sys
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from callfs import client as package
from callfs.client import Client
from callfs.client.errors import parse_error_response
from callfs.web.errors import STATUS
from tests.cli.servers import Asked, Reply, played
from tests.client.driver import driven
from tests.support.daemon import Daemon

CONTENT = random.Random(16).randbytes(3_000_001)
ODD_NAMES = ["a b", "a+b", "100%", "%41", "a&b=c", "a?b#c", "Grüße 東京 😀", "it's", "a;b", "~"]


@pytest.fixture
def files(files: Client, transport: str) -> Iterator[Client]:
    """Both clients pass these tests. The asynchronous one runs the blocking one, so it takes one transport."""
    if transport == "http":
        yield files
    else:
        with driven(package.AsyncClient.from_client(files)) as client:
            yield client


def pieces() -> Iterator[bytes]:
    """Content that comes in pieces, and only once."""
    yield b""
    yield CONTENT[:1_000_000]
    yield CONTENT[1_000_000:]


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(lambda: CONTENT, id="bytes"),
        pytest.param(lambda: memoryview(CONTENT), id="view"),
        pytest.param(lambda: io.BytesIO(CONTENT), id="file"),
        pytest.param(pieces, id="pieces"),
    ],
)
def test_write_and_read(files: Client, home: str, content: object) -> None:
    """Whatever gives bytes can be written, and is read as it was."""
    stored = files.write(f"{home}/deep/f", content())  # type: ignore[operator]
    assert (stored.path, stored.created) == (f"{home}/deep/f", True)
    assert files.read(f"{home}/deep/f") == CONTENT
    assert not files.write(f"{home}/deep/f", b"").created
    assert files.read(f"{home}/deep/f") == b""


def test_file_counts_from_its_position(files: Client, home: str) -> None:
    """Of an open file the rest is written."""
    file = io.BytesIO(b"head and body")
    file.seek(9)
    files.write(f"{home}/f", file)
    assert files.read(f"{home}/f") == b"body"


def test_text_is_no_content(files: Client, home: str) -> None:
    """Text without an encoding is refused before anything is sent."""
    with pytest.raises(TypeError, match="bytes"):
        files.write(f"{home}/f", "text")  # type: ignore[arg-type]


def test_parts(files: Client, home: str) -> None:
    """A part of a file is read by its first byte and the byte after its last."""
    files.write(f"{home}/f", CONTENT)
    with files.open(f"{home}/f", start=10, end=2_000_000) as part:
        assert part.read() == CONTENT[10:2_000_000]
    with files.open(f"{home}/f", start=3_000_000) as rest:
        assert rest.read() == CONTENT[3_000_000:]


def test_change_during_an_upload(files: Client, home: str, tmp_path: Path) -> None:
    """A file that changes while it is sent isn't stored with the time of what wasn't sent."""
    local = tmp_path / "f"
    local.write_bytes(b"old")
    os.utime(local, (1000, 1000))

    def change(_: int) -> None:
        local.write_bytes(b"new")

    files.upload(local, f"{home}/f", progress=change)
    assert files.read(f"{home}/f") == b"old"
    assert files.stat(f"{home}/f").mtime == datetime.fromtimestamp(1000, UTC)


@pytest.mark.parametrize("name", ODD_NAMES)
def test_any_name(files: Client, home: str, name: str) -> None:
    """Every legal name arrives as it is, in each place where a path can stand."""
    assert files.write(f"{home}/{name}", b"x").path == f"{home}/{name}"
    assert files.stat(f"{home}/{name}").name == name
    assert [entry.name for entry in files.list(home)] == [name]
    files.copy(f"{home}/{name}", f"{home}/copy {name}")
    files.move(f"{home}/copy {name}", f"{home}/d/{name}")
    assert files.read(f"{home}/d/{name}") == b"x"
    files.remove(f"{home}/{name}")


def test_stat(files: Client, home: str) -> None:
    """The entry of a listing and the one of stat are the same, but for the checksum."""
    files.write(f"{home}/f.txt", b"hello")
    known = files.stat(f"{home}/f.txt")
    assert (known.size, known.mode, known.owner, known.content_type) == (5, 0o644, "alice", "text/plain")
    assert known.sha256 is not None
    assert known.sha256.hex().startswith("2cf24dba")
    (listed,) = files.list(home)
    assert (listed.path, listed.mtime, listed.etag) == (known.path, known.mtime, known.etag)
    assert files.stat(home).is_directory
    assert files.stat("/").path == "/"


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("a.jpg", "image/jpeg"),
        ("a.tar.gz", "application/gzip"),
        ("a", "application/octet-stream"),
        ("Re: offer #12.pdf", "application/pdf"),
    ],
)
def test_content_type_by_name(files: Client, home: str, name: str, kind: str) -> None:
    """Without a content type the ending of the name counts."""
    files.write(f"{home}/{name}", b"")
    assert files.stat(f"{home}/{name}").content_type == kind


def test_long_listing(files: Client, home: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A listing is complete and in order, whatever fits into one answer."""
    monkeypatch.setattr("callfs.client.base.PAGE_ENTRIES", 7)
    for number in range(20):
        files.write(f"{home}/d{number % 3}/{number}", b"")
    found = [entry.path for entry in files.list(home, recursive=True)]
    assert len(found) == 23
    assert found == sorted(found, key=str.encode)
    assert len(list(files.list(home, recursive=True, max_depth=0))) == 3


def test_changes(files: Client, home: str) -> None:
    """Mode, time, type and headers change without the content."""
    before = files.write(f"{home}/f", b"x")
    when = datetime(2001, 2, 3, 4, 5, 6, 789_012, tzinfo=UTC)
    files.change(
        f"{home}/f", mode=0o600, mtime=when, content_type="text/x-test", headers={"Cache-Control": "no-cache"}
    )
    entry = files.stat(f"{home}/f")
    assert (entry.mode, entry.mtime, entry.content_type) == (0o600, when, "text/x-test")
    assert entry.etag == before.etag


def test_directories(files: Client, home: str) -> None:
    """Directories are made with those above, removed when empty, or with all that is in them."""
    assert files.mkdir(f"{home}/a/b")
    assert not files.mkdir(f"{home}/a/b")
    with pytest.raises(package.DirectoryNotEmpty):
        files.remove(f"{home}/a")
    files.remove(f"{home}/a", recursive=True)
    assert list(files.list(home)) == []


def test_conditions(files: Client, home: str) -> None:
    """What others have changed meanwhile isn't overwritten, removed, or created once more."""
    old = files.write(f"{home}/f", b"1")
    new = files.write(f"{home}/f", b"2", if_match=old.etag)
    with pytest.raises(package.PreconditionFailed):
        files.write(f"{home}/f", b"3", if_match=old.etag)
    with pytest.raises(package.PreconditionFailed):
        files.write(f"{home}/f", b"3", overwrite=False)
    with pytest.raises(package.PreconditionFailed):
        files.remove(f"{home}/f", if_match=old.etag)
    with pytest.raises(package.FileAlreadyExists):
        files.copy(f"{home}/f", f"{home}/f")
    files.remove(f"{home}/f", if_match=new.etag)


def test_share(files: Client, home: str) -> None:
    """A link has an address, and an end that is in the future."""
    files.write(f"{home}/f", b"x")
    link = files.share(f"{home}/f", seconds=60)
    assert link.url.endswith(f"/download/{link.token}")
    assert 0 < (link.expires_at - datetime.now(UTC)).total_seconds() <= 60


def test_upload_and_download(files: Client, home: str, tmp_path: Path) -> None:
    """A local file goes there and back with its bytes and its time, and progress counts them once."""
    source, target, sent, got = tmp_path / "a", tmp_path / "b", [], []
    source.write_bytes(CONTENT)
    files.upload(source, f"{home}/f", progress=sent.append)
    entry = files.download(f"{home}/f", target, progress=got.append)
    assert target.read_bytes() == CONTENT
    assert target.stat().st_mtime_ns // 1000 == source.stat().st_mtime_ns // 1000
    assert (sum(sent), sum(got)) == (len(CONTENT), entry.size)
    assert sorted(tmp_path.iterdir()) == [source, target]


def test_download_keeps_the_rights(files: Client, home: str, tmp_path: Path) -> None:
    """A local file that is replaced stays as closed, or as executable, as it was."""
    files.write(f"{home}/f", b"new")
    for mode in (0o600, 0o755, 0o444):
        target = tmp_path / f"{mode:o}"
        target.write_bytes(b"old")
        target.chmod(mode)
        files.download(f"{home}/f", target)
        assert (target.read_bytes(), target.stat().st_mode & 0o777) == (b"new", mode)


def test_threads_share_a_client(files: Client, home: str) -> None:
    """Simultaneous requests don't get each other's answers."""
    wrong = []

    def work(number: int) -> None:
        for step in range(20):
            content = f"{number} {step}".encode()
            files.write(f"{home}/{number}", content)
            if files.read(f"{home}/{number}") != content:
                wrong.append(content)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not wrong


def test_refusals(files: Client, daemon: Daemon, home: str) -> None:
    """A refusal says what the server says; of a large upload it comes before the end."""
    with pytest.raises(package.FileNotFound) as caught:
        files.stat(f"{home}/missing")
    assert (caught.value.code, caught.value.status) == ("FILE_NOT_FOUND", 404)
    assert len(caught.value.request_id) == 16
    assert "missing" in str(caught.value)
    with pytest.raises(package.InvalidPath):
        files.read("/../x")
    with pytest.raises(package.NotAFile):
        files.write(f"{home}/", b"x" * 20_000_000)
    with (
        Client(daemon.origin, "wrong", tls=daemon.trust()) as stranger,
        pytest.raises(package.AuthenticationFailed),
    ):
        stranger.write(f"{home}/f", b"x" * 20_000_000)


def test_reading_a_directory(files: Client, home: str) -> None:
    """A directory has no content."""
    with pytest.raises(package.NotAFile):
        files.read(home)


@pytest.mark.parametrize("code", [code for code in STATUS if code != "CONTENT_MOVED"])
def test_each_code_has_a_class(code: str) -> None:
    """Every code that a client can meet has a public class of its own; CONTENT_MOVED stays between nodes."""
    error = parse_error_response(
        STATUS[code], "", {}, b'{"code": "%b", "message": "why", "more": 1}' % code.encode()
    )
    assert type(error).code == code
    assert type(error).__name__ in package.__all__
    assert (str(error), error.details) == ("why", {"more": 1})


@pytest.mark.parametrize("url", ["files.example", "ftp://files.example", "http://", "http://me:key@files.example"])
def test_wrong_address(url: str) -> None:
    """What is no address of a server is refused at once."""
    with pytest.raises(ValueError, match="server URL"):
        Client(url, "key")


def test_scheme_and_trust(daemon: Daemon) -> None:
    """HTTPS where there is none, and a certificate that isn't trusted, are told with what to do."""
    reason = "is not trusted" if daemon.secure else "start the URL with http://"
    url = f"https://{daemon.origin.partition('://')[2]}"
    with Client(url, daemon.keys["alice"]) as client, pytest.raises(package.ConnectionFailed, match=reason):
        client.read("/x")


def test_another_server() -> None:
    """A server that isn't CallFS is told from one that is."""
    with played(lambda asked: {"hello": "world"}) as server, Client(server.url, "key") as client:
        with pytest.raises(package.NotCallFS):
            client.read("/x")
        with pytest.raises(package.NotCallFS):
            client.stat("/")


def test_refusal_before_the_end_of_a_body() -> None:
    """A proxy that still waits for the rest of a body doesn't get the next request in its place."""

    class Proxy(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self) -> None:
            self.send_response(412)
            self.send_header("Content-Length", "0")
            self.end_headers()
            self.rfile.read(int(self.headers["Content-Length"]))

        def do_DELETE(self) -> None:
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            """Keep quiet."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        with Client(f"http://127.0.0.1:{server.server_port}", "key", timeout_seconds=5) as client:
            try:
                with pytest.raises(package.ApiError):
                    client.write("/x", bytes(50_000_000))
                client.remove("/x")
            finally:
                server.shutdown()


def test_questions_share_a_connection() -> None:
    """Asking for many files, one after the other, takes one connection."""
    connections = []

    class Server(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def setup(self) -> None:
            connections.append(self.client_address)
            super().setup()

        def do_HEAD(self) -> None:
            self.send_response(200)
            for name, value in (("Type", "file"), ("Size", "3"), ("Mode", "0644"), ("Owner", "alice")):
                self.send_header(f"X-CallFS-{name}", value)
            self.send_header("X-CallFS-MTime", "2026-01-01T00:00:00Z")
            self.send_header("Content-Length", "3")
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            """Keep quiet."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        with Client(f"http://127.0.0.1:{server.server_port}", "key", timeout_seconds=5) as client:
            try:
                assert [client.stat("/x").size for _ in range(3)] == [3, 3, 3]
            finally:
                server.shutdown()
    assert len(connections) == 1


def test_redirect() -> None:
    """A redirect isn't followed, because the key would go along; the error says where it leads."""

    def elsewhere(asked: Asked) -> object:
        raise Reply(301, Location="https://files.example/")

    with (
        played(elsewhere) as server,
        Client(server.url, "key") as client,
        pytest.raises(package.ApiError, match=r"files\.example"),
    ):
        client.read("/x")


def test_key_is_never_shown() -> None:
    """A key that can't be sent isn't repeated in the error."""
    with pytest.raises(ValueError, match="API key") as caught:
        Client("http://127.0.0.1:1", "sec\nret")
    assert "sec" not in str(caught.value)


def test_a_refused_download_prints_nothing(daemon, home):
    """Python reports errors in a stream's finalizer."""
    program = f"""
import ssl
from callfs.client import Client, FileNotFound
trust = ssl.create_default_context(cafile={str(daemon.cert_path)!r}) if {daemon.secure} else None
with Client({daemon.origin!r}, {daemon.keys["alice"]!r}, tls=trust) as files:
    try:
        files.read("{home}/missing")
    except FileNotFound:
        print("refused")
"""
    result = subprocess.run([sys.executable, "-X", "dev", "-c", program], capture_output=True, text=True)
    assert (result.stdout, result.stderr) == ("refused\n", "")
