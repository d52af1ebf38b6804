"""The clients and an overloaded server."""

import asyncio
import json
import math
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest

from callfs.client import (
    ApiError,
    AsyncClient,
    Client,
    ConnectionFailed,
    ConnectionTimedOut,
    PreconditionFailed,
    ResourceLocked,
    ServiceUnavailable,
    Unavailable,
    piped_uploads,
    resumed_uploads,
    retries,
)
from callfs.client.errors import parse_error_response
from callfs.client.retries import Retries, may_retry
from tests.support.busy_proxy import BUSY, BusyProxy, hold, refuse, reset
from tests.support.waiting import eventually, pace

LARGE = random.Random(97).randbytes(6 * 1024 * 1024)
"""More than the sockets' buffers hold."""
LOCKED = json.dumps({"code": "RESOURCE_LOCKED", "message": "no memory", "busy": True}).encode()
TIMED_OUT = json.dumps({"code": "REQUEST_TIMEOUT", "message": "too slow"}).encode()
plain_only = pytest.mark.parametrize("transport", ["http"])


@pytest.fixture
def proxy(daemon, monkeypatch, tmp_path):
    monkeypatch.setattr(retries, "INITIAL_DELAY_SECONDS", 0.01)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with BusyProxy(daemon) as proxy:
        yield proxy


@pytest.fixture
def connect(daemon, proxy):
    return lambda kind=Client, **options: kind(proxy.origin, daemon.keys["alice"], tls=daemon.trust(), **options)


def refuse_late(*request):
    """Refuse a request whose sender is probably blocked by now, and leave the connection open."""
    pace(0.2)
    refuse(lingers=True)(*request)


@pytest.mark.parametrize(
    "action",
    [refuse(), refuse_late, refuse(retry_after=None), refuse(408, TIMED_OUT, None), reset],
    ids=["reset", "left open", "no Retry-After", "408", "response lost"],
)
def test_a_refused_create_is_repeated(connect, proxy, files, home, action):
    client, progress = connect(timeout_seconds=1000), []
    client.stat(home)
    refused = proxy.on("PUT", "/f", action, times=2)
    assert client.write(f"{home}/f", LARGE, overwrite=False, progress=progress.append).created
    puts = 1 if action is reset else 2  # a resumable upload follows a cut
    assert (len(refused), sum(progress), files.read(f"{home}/f") == LARGE) == (puts, len(LARGE), True)


@plain_only
def test_a_repeated_write_keeps_its_condition(connect, proxy, files, home):
    etag = files.write(f"{home}/f", b"old").etag

    def overtake(*request):
        files.write(f"{home}/f", b"newer")
        refuse()(*request)

    proxy.on("PUT", "/f", overtake, times=1)
    with pytest.raises(PreconditionFailed):
        connect().write(f"{home}/f", b"mine", if_match=etag)
    assert files.read(f"{home}/f") == b"newer"


@plain_only
def test_a_create_that_was_sent_in_full_is_not_repeated(connect, proxy, home):
    client = connect()
    client.stat(home)
    lost = proxy.on("PUT", "/f", reset)
    with pytest.raises(ConnectionFailed) as raised:
        client.write(f"{home}/f", b"small", overwrite=False)
    assert (len(lost), raised.value.sent) == (1, True)


@pytest.mark.parametrize("method", ["PUT", "GET"])
def test_a_transfer_that_is_never_started(connect, proxy, files, home, method):
    """The server is busy if it responds to other requests. The transfer is repeated even if it is conditional."""

    def transfer(client):
        return client.read(f"{home}/f") if method == "GET" else client.write(f"{home}/g", LARGE, overwrite=False)

    files.write(f"{home}/f", b"x")
    proxy.on(method, home, hold(), times=2)
    with pytest.raises(ConnectionTimedOut, match="the server is busy") as raised:
        transfer(connect(timeout_seconds=1, patience_seconds=0))
    assert raised.value.is_busy
    assert transfer(connect(timeout_seconds=1))


@plain_only
def test_a_silent_server_is_not_busy(connect, proxy, home):
    proxy.on("", "", hold())
    with pytest.raises(ConnectionTimedOut) as raised:
        connect(timeout_seconds=0.1).read(f"{home}/f")
    assert not raised.value.is_busy


@pytest.mark.parametrize("method", ["PUT", "GET"])
def test_a_transfer_waits_while_another_one_moves(connect, proxy, files, home, method):
    client, turn = connect(timeout_seconds=1, patience_seconds=0), threading.Event()
    files.write(f"{home}/first", LARGE)
    files.write(f"{home}/second", LARGE)
    held = proxy.on(method, "/second", hold(turn))
    with ThreadPoolExecutor(1) as pool, client.open(f"{home}/first") as first:
        arguments = (client.read, f"{home}/second") if method == "GET" else (client.write, f"{home}/second", LARGE)
        second = pool.submit(*arguments)
        eventually(lambda: held)
        while first.read(64 * 1024):
            pace(0.02)
        turn.set()
        assert second.result()
    assert len(held) == 1


@plain_only
@pytest.mark.parametrize("action", [refuse(), refuse(423, LOCKED), refuse(408, TIMED_OUT, None)])
@pytest.mark.parametrize("is_pipe", [False, True])
def test_refused_parts(connect, proxy, files, home, monkeypatch, action, is_pipe):
    monkeypatch.setattr(piped_uploads, "PART_BYTES", len(LARGE) // 2)
    monkeypatch.setattr(resumed_uploads, "MAX_REQUEST_BYTES", len(LARGE) // 2)
    refused = proxy.on("PATCH", "/v1/uploads", action, times=2)
    connect().write(f"{home}/f", iter([LARGE]) if is_pipe else LARGE, overwrite=False)
    assert (len(refused), files.read(f"{home}/f") == LARGE) == (2, True)


@plain_only
def test_the_final_error(connect, proxy, home):
    """Even a HEAD request, whose response has no body, reports the reason."""
    proxy.on("", "", refuse())
    client = connect(patience_seconds=0.05)
    for call in (client.stat, client.read, client.mkdir, client.thumbnail):
        with pytest.raises(ServiceUnavailable, match=r"^the server is busy: no memory") as raised:
            call(home)
        assert raised.value.is_busy


@plain_only
def test_the_other_interfaces(connect, proxy, daemon, home, monkeypatch):
    async def write():
        async with connect(AsyncClient) as client:
            await client.write(f"{home}/f", LARGE, overwrite=False)

    refused = [proxy.on(method, "/f ", refuse(retry_after=None), times=1) for method in ("PUT", "GET")]
    asyncio.run(write())
    monkeypatch.setenv("CALLFS_CLIENT_URL", proxy.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    assert fsspec.filesystem("callfs", skip_instance_cache=True).cat(f"default{home}/f") == LARGE
    assert all(refused)


@plain_only
def test_an_interim_response_does_not_stop_the_body(connect, proxy, home):
    def greet(proxy, connection, head):
        connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
        proxy.forward(connection, head)

    proxy.on("PUT", "/f", greet)
    assert connect(patience_seconds=0).write(f"{home}/f", LARGE).created


class Loop:
    """A retry loop with its own clock."""

    def __init__(self, patience=60, jitter=0.0):
        self.now, self.slept = 0.0, []
        self.retries = Retries(patience, lambda: self.now, self._sleep, lambda: jitter)

    def _sleep(self, seconds):
        self.slept.append(seconds)
        self.now += seconds

    def fail(self, retry_after="5", body=BUSY, status=503, **headers):
        """Return the error that ends at most 100 attempts."""

        def attempt():
            raise parse_error_response(status, "", {"Retry-After": retry_after, **headers}, body)

        with pytest.raises(ApiError) as raised:
            self.retries.run(attempt, lambda error: may_retry(error, idempotent=True) and len(self.slept) < 100)
        return raised.value


def test_jitter_only_adds_to_the_delay_and_keeps_the_bound():
    loop = Loop(21, jitter=1.0)
    loop.fail()
    assert loop.slept == [7.5, 7.5, 6]


@pytest.mark.parametrize(
    ("text", "delay"),
    [
        ("Mon, 04 Jan 2027 12:00:07 GMT", 7),
        ("Monday, 04-Jan-27 12:00:07 GMT", 7),
        ("Mon Jan  4 12:00:07 2027", 7),
        ("Mon, 04 Jan 2027 11:00:00 GMT", 0.2),
        ("Mon, 04 Jan 99999999999 11:00:00 GMT", 0.2),
        ("-5", 0.2),
        ("soon", 0.2),
        ("9999999999", 300),
        ("9" * 400, 300),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_proxys_retry_after(text, delay):
    loop = Loop(math.inf)
    error = loop.fail(text, b"<html>", Date="Mon, 04 Jan 2027 12:00:00 GMT")
    assert (type(error), error.is_busy, loop.slept[0]) == (Unavailable, False, delay)
    assert may_retry(error, idempotent=False) == text.isdecimal()


def test_a_delay_beyond_the_patience_ends_the_call_and_the_batch():
    loop = Loop()
    assert (loop.fail("3600").is_lasting, loop.slept) == (True, [])


def test_an_overload_lasts_until_a_transfer_is_admitted_or_time_passes():
    loop = Loop()
    assert [loop.fail().is_lasting for _ in range(3)] == [False, False, True]
    loop.retries.note_admission()
    assert [loop.fail().is_lasting for _ in range(3)] == [False, False, True]
    loop.now += 3600
    error = loop.fail(body=LOCKED, status=423)
    assert (type(error), error.is_busy, error.is_lasting) == (ResourceLocked, True, False)
