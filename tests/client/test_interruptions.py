"""What a client does when the server, or the way to it, is away for a moment."""

import random
import threading
from collections.abc import Iterator
from contextlib import closing, nullcontext
from datetime import UTC, datetime
from email.message import Message
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from callfs.client import (
    Client,
    ConnectionFailed,
    ContentChanged,
    ContentDamaged,
    PreconditionFailed,
    RateLimited,
    ServiceUnavailable,
    piped_uploads,
)
from callfs.client.bodies import body_of
from callfs.client.connections import ConnectionPool, Request, Response
from callfs.client.errors import CallFSError, parse_error_response
from callfs.client.retries import Retries, may_retry
from tests.support.daemon import Daemon
from tests.support.tcpswitch import TcpSwitch

pytestmark = pytest.mark.slow

CONTENT = random.Random(61).randbytes(40_000_000)


class Interruptions:
    """Cuts the line when so many bytes are through, again and again."""

    def __init__(self, line: TcpSwitch, every: int, most: int = 3) -> None:
        self._line = line
        self._every = every
        self._left = most
        self._since = 0
        self.total = 0

    def __call__(self, count: int) -> None:
        self.total += count
        self._since += count
        if self._since >= self._every and self._left:
            self._since = 0
            self._left -= 1
            self._line.down()
            threading.Timer(0.3, self._line.up).start()


def test_download_goes_on(files: Client, shaky: Client, line: TcpSwitch, home: str, tmp_path: Path) -> None:
    """A download outlives broken connections, and brings each byte once."""
    files.write(f"{home}/f", CONTENT)
    cuts = Interruptions(line, 9_000_000)
    shaky.download(f"{home}/f", tmp_path / "f", progress=cuts)
    assert (tmp_path / "f").read_bytes() == CONTENT
    assert cuts.total == len(CONTENT)


def test_upload_begins_anew(files: Client, shaky: Client, line: TcpSwitch, home: str) -> None:
    """An upload whose connection broke is sent again, and its progress counts from there."""
    shaky.stat("/")
    cuts = Interruptions(line, 30_000_000, most=2)
    shaky.write(f"{home}/f", CONTENT, progress=cuts)
    assert files.read(f"{home}/f") == CONTENT
    assert cuts.total == len(CONTENT)


@pytest.mark.full_if(transport="tls")
@pytest.mark.parametrize("cut_after", [1_000_000, 20_000_000, len(CONTENT)])
def test_pipe(files: Client, shaky: Client, line: TcpSwitch, home: str, cut_after: int) -> None:
    """What can be read only once arrives whole, although the line was cut while it came."""

    def pieces() -> Iterator[bytes]:
        yield CONTENT[:cut_after]
        line.down()
        threading.Timer(0.3, line.up).start()
        yield CONTENT[cut_after:]

    shaky.stat("/")
    sent: list[int] = []
    assert shaky.write(f"{home}/f.jpg", pieces(), progress=sent.append).created
    assert files.read(f"{home}/f.jpg") == CONTENT
    assert files.stat(f"{home}/f.jpg").content_type == "image/jpeg"
    assert sum(sent) == len(CONTENT)


@pytest.mark.parametrize("arrives", [4_000_000, 0])
def test_pipe_on_a_slow_line(files: Client, home: str, daemon: Daemon, arrives: int) -> None:
    """Connections that each last longer than the client's patience are made anew as long as something arrives."""
    now = [0.0]
    with closing(daemon.client()) as alice:

        def ask(call: Request) -> Response:
            content = b"".join(call.body)
            reply = alice.request(call.method, call.target, content[:arrives], dict(call.headers))
            if len(content) > arrives:
                now[0] += 70
                raise ConnectionFailed("the connection broke", sent=True)
            headers = Message()
            for name, value in reply.headers:
                headers[name] = value
            return SimpleNamespace(headers=headers, read=lambda: b"")

        body, said = body_of(iter([CONTENT[:20_000_000]])), {"path": f"{home}/f"}
        retries = Retries(60, lambda: now[0], lambda _: None)
        with nullcontext() if arrives else pytest.raises(ConnectionFailed):
            piped_uploads.send(ask, retries, body, f"/v1/files{home}/f", said, {})
    assert [files.read(entry.path) == CONTENT[:20_000_000] for entry in files.list(home)] == [True] * bool(arrives)


def test_pipe_that_breaks(files: Client, home: str, daemon: Daemon) -> None:
    """Of what fails before its end nothing is left, neither a file nor a part of one."""

    def pieces() -> Iterator[bytes]:
        yield CONTENT
        raise OSError("the program before it has died")

    def unfinished() -> set[str]:
        return {path.name for path in (daemon.root / "uploads").glob("*.log")}

    before = unfinished()
    with pytest.raises(OSError, match="has died"):
        files.write(f"{home}/f", pieces())
    assert list(files.list(home)) == []
    assert unfinished() == before


@pytest.mark.full_if(transport="tls")
def test_pipe_with_conditions(files: Client, home: str) -> None:
    """A long pipe replaces what it may replace."""
    stored = files.write(f"{home}/f", b"x")
    for refused in ({"overwrite": False}, {"if_match": '"other"'}):
        with pytest.raises(PreconditionFailed):
            files.write(f"{home}/f", iter([CONTENT]), **refused)
    assert not files.write(f"{home}/f", iter([CONTENT]), if_match=stored.etag).created
    assert files.read(f"{home}/f") == CONTENT


@pytest.mark.full_if(transport="tls")
def test_interrupted_download_is_resumed(
    files: Client, shaky: Client, line: TcpSwitch, home: str, tmp_path: Path
) -> None:
    """After a program has ended in the middle the next one fetches only what is missing."""
    files.write(f"{home}/f", CONTENT)

    def give_up(count: int) -> None:
        seen.append(count)
        if sum(seen) > 25_000_000:
            raise KeyboardInterrupt

    seen: list[int] = []
    with pytest.raises(KeyboardInterrupt):
        files.download(f"{home}/f", tmp_path / "f", progress=give_up)
    assert not (tmp_path / "f").exists()
    counts: list[int] = []
    files.download(f"{home}/f", tmp_path / "f", progress=counts.append)
    assert counts[0] > 24_000_000
    assert sum(counts) == len(CONTENT)
    assert (tmp_path / "f").read_bytes() == CONTENT
    assert [each.name for each in tmp_path.iterdir()] == ["f"]


@pytest.mark.full_if(transport="tls")
def test_part_of_older_content_is_not_used(files: Client, home: str, tmp_path: Path) -> None:
    """A part of what the file was before is thrown away."""
    files.write(f"{home}/f", CONTENT)

    def give_up(count: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        files.download(f"{home}/f", tmp_path / "f", progress=give_up)
    files.write(f"{home}/f", CONTENT[::-1])
    files.download(f"{home}/f", tmp_path / "f")
    assert (tmp_path / "f").read_bytes() == CONTENT[::-1]
    assert [each.name for each in tmp_path.iterdir()] == ["f"]


def test_damaged_part_is_noticed(files: Client, home: str, tmp_path: Path) -> None:
    """A part that was changed on the local disk isn't taken for good, nor kept."""
    files.write(f"{home}/f", CONTENT)

    def give_up(count: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        files.download(f"{home}/f", tmp_path / "f", progress=give_up)
    (part,) = tmp_path.iterdir()
    part.write_bytes(b"damaged" + part.read_bytes()[7:])
    with pytest.raises(ContentDamaged):
        files.download(f"{home}/f", tmp_path / "f")
    assert list(tmp_path.iterdir()) == []


def test_content_that_changes_under_a_broken_download(
    files: Client, shaky: Client, line: TcpSwitch, home: str
) -> None:
    """Old and new content are never put together."""
    files.write(f"{home}/f", CONTENT)
    with shaky.open(f"{home}/f") as file:
        file.read(1000)
        files.write(f"{home}/f", b"new" * 10_000_000)
        line.down()
        line.up()
        with pytest.raises(ContentChanged):
            file.readall()


def test_change_whose_answer_is_lost(shaky: Client, line: TcpSwitch, home: str) -> None:
    """A server that can't be reached any more is waited for, also by a change that it can't have got."""
    shaky.write(f"{home}/f", b"x")
    line.down()
    threading.Timer(0.5, line.up).start()
    shaky.move(f"{home}/f", f"{home}/g")
    assert [entry.name for entry in shaky.list(home)] == ["g"]


def test_answer_that_got_lost(files: Client, home: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A change of attributes is retried. A move is not, because it may have happened."""
    ask, lost = ConnectionPool.send, []

    def losing(self: ConnectionPool, call: Request) -> Response:
        answer = ask(self, call)
        if call.method == "PATCH" and not lost:
            lost.append(answer.read())
            raise ConnectionFailed("the line is down", sent=True)
        return answer

    monkeypatch.setattr(ConnectionPool, "send", losing)
    files.write(f"{home}/f", b"x")
    files.change(f"{home}/f", mtime=datetime.fromtimestamp(1_000_000_000, UTC))
    assert len(lost) == 1
    assert files.stat(f"{home}/f").mtime.timestamp() == 1_000_000_000
    lost.clear()
    with pytest.raises(ConnectionFailed):
        files.move(f"{home}/f", f"{home}/g")


def test_server_that_never_answered(line: TcpSwitch) -> None:
    """A wrong address is told at once."""
    line.down()
    with (
        Client(f"http://127.0.0.1:{line.port}", "key") as client,
        pytest.raises(ConnectionFailed, match="cannot connect"),
    ):
        client.stat("/")


def test_what_may_be_repeated() -> None:
    """What can't have happened is repeated always; what may have, only where it does no harm."""
    lost, unreached = ConnectionFailed("", sent=True), ConnectionFailed("", sent=False)
    busy = parse_error_response(503, "", {"Retry-After": "1"}, b'{"code": "SERVICE_UNAVAILABLE", "message": ""}')
    unknown = parse_error_response(504, "", {}, b'{"code": "OUTCOME_UNKNOWN", "message": ""}')
    proxy = parse_error_response(502, "Bad Gateway", {}, b"<html>")
    missing = parse_error_response(404, "", {}, b'{"code": "FILE_NOT_FOUND", "message": ""}')
    assert isinstance(busy, ServiceUnavailable)
    errors = (lost, unreached, busy, unknown, proxy, missing)
    assert [may_retry(error, idempotent=True) for error in errors] == [True, True, True, False, True, False]
    assert [may_retry(error, idempotent=False) for error in errors] == [False, True, True, False, False, False]


def test_patience() -> None:
    """Delays grow, are never shorter than the server asks for, and end with the caller's patience."""
    now, slept = [0.0], []

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        now[0] += seconds

    def attempt() -> None:
        raise RateLimited("", retry_after_seconds=2 if len(slept) == 1 else None)

    def always(_: CallFSError) -> bool:
        return True

    with pytest.raises(RateLimited):
        Retries(10, lambda: now[0], sleep).run(attempt, always)
    assert slept == [0.2, 2, 0.8, 1.6, 3.2]


def test_pipe_that_is_corrupted_in_transit(files, home, monkeypatch):
    """Its digest is unknown when it is sent, so the client compares it afterwards."""
    monkeypatch.setattr(piped_uploads, "PART_BYTES", 4)
    monkeypatch.setattr(piped_uploads, "body_of", lambda part: body_of(bytes(part).upper()))
    with pytest.raises(ContentDamaged, match="corrupted in transit"):
        files.write(f"{home}/f", iter([b"content"]))


def test_pipe_whose_earlier_parts_the_server_lost(files, home, monkeypatch):
    execute, failures = piped_uploads._execute, [ConnectionFailed("the connection was reset", sent=True)]
    offsets = iter(["2"])

    def lose_the_first_part(send_once, request):
        if request.method == "PATCH" and request.headers["Upload-Offset"] == "4" and failures:
            raise failures.pop()
        response = execute(send_once, request)
        return mock.Mock(headers={"Upload-Offset": next(offsets, "4")}) if request.method == "HEAD" else response

    monkeypatch.setattr(piped_uploads, "PART_BYTES", 4)
    monkeypatch.setattr(piped_uploads, "_execute", lose_the_first_part)
    with pytest.raises(ContentDamaged, match="lost part"):
        files.write(f"{home}/f", iter([b"content"]))
