"""The number of bytes that an uploading client may have in flight."""

import pytest
from hyperframe.frame import DataFrame, GoAwayFrame, RstStreamFrame, SettingsFrame
from twisted.internet.defer import Deferred

from callfs.web.messages import Request, Response
from callfs.web.server.http2 import windows
from tests.support.memory import transfer_memory
from tests.web.server.http2.peer import FIELDS, Peer, Site

MIB = 1024 * 1024
INITIAL = 65_535


async def behave(request: Request) -> Response:
    """Read the whole body, one chunk of it, or nothing, depending on a header."""
    if request.headers["reads"] != "nothing":
        async for _ in request.body:
            if request.headers["reads"] == "once":
                break
    await Deferred()
    return Response()


def upload(peer: Peer, stream_id: int, reads: str = "all", round_trips: int = 0) -> int:
    """Start an upload and return its credit after the given number of round trips."""
    peer.send(peer.headers(stream_id, fields=[*FIELDS, ("reads", reads)]))
    for _ in range(round_trips):
        peer.use_credit(stream_id)
    return peer.credit[stream_id]


@pytest.mark.parametrize(("round_trip_seconds", "expected"), [(0.1, [1, 4, 8, 8, 8]), (1.0, [1] * 5)])
def test_growth(round_trip_seconds: float, expected: list[int]) -> None:
    """The window quadruples every round trip while the upload is fast, up to a maximum."""
    site = Site(behave)
    peer = Peer(site)
    upload(peer, 1)
    sent = []
    for _ in expected:
        site.clock.advance(round_trip_seconds)
        sent.append(peer.use_credit(1) / MIB)
    assert sent == expected


def test_unread_body() -> None:
    """A route that does not read gets only the initial window, and a client that exceeds it is disconnected."""
    peer = Peer(Site(behave))
    assert upload(peer, 1, "nothing") == INITIAL
    peer.use_credit(1)
    assert peer.credit[1] == 0
    assert not peer.transport.disconnecting
    peer.send(DataFrame(1, b"x"))
    assert [frame.error_code for frame in peer.received(GoAwayFrame)] == [3]


def test_discarded_data() -> None:
    """Neither padding nor the body of a rejected request makes a window grow."""
    site = Site(behave)
    peer = Peer(site)
    # Without a send window, the error response stays pending and the stream stays open.
    peer.send(SettingsFrame(0, {4: 0}), peer.headers(1, fields=FIELDS[:-1]))
    assert peer.fields[1][":status"] == "401"
    assert [peer.use_credit(1) for _ in range(4)] == [INITIAL] * 4
    upload(peer, 3, "nothing")
    peer.send(DataFrame(3, b"x", flags=["PADDED"], pad_length=255).serialize() * 1000)
    assert site.context.window_growth_bytes == 0
    assert not peer.transport.disconnecting


def test_stalled_uploads() -> None:
    """Stalled uploads hold a bounded amount of data, and another upload still reaches the largest window."""
    peer = Peer(Site(behave))
    held = 0
    for stream_id in range(1, 199, 2):
        upload(peer, stream_id, "once")
        peer.credit.subtract((0, stream_id))
        peer.send(DataFrame(stream_id, b"x"))
        held += peer.use_credit(stream_id)
        assert peer.credit[stream_id] == 0
    assert held == 8 * MIB + 91 * INITIAL - 99
    assert upload(peer, 199, round_trips=8) == 8 * MIB


def test_connection_limit() -> None:
    """The windows of one connection grow by a limited total, which a finished upload returns."""
    peer = Peer(Site(behave))
    assert [upload(peer, stream_id, round_trips=3) / MIB for stream_id in (1, 3, 5, 7)] == [8, 8, 3, 1]
    peer.send(RstStreamFrame(1))
    assert upload(peer, 9, round_trips=3) == 8 * MIB


def test_process_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The windows of all connections grow by a limited total, which a lost connection returns."""
    monkeypatch.setattr(windows, "MAX_PROCESS_GROWTH_BYTES", 4 * MIB)
    site = Site(behave)
    peers = [Peer(site) for _ in range(3)]
    assert [upload(peer, 1, round_trips=3) / MIB for peer in peers[:2]] == [5, 1]
    peers[0].connection.connectionLost()
    assert upload(peers[2], 1, round_trips=3) == 5 * MIB


def test_connection_window() -> None:
    """Padding and discarded data are credited too, so the connection's window never runs out."""
    peer = Peer(Site(behave))
    upload(peer, 1)
    padded = DataFrame(1, b"x" * 1000, flags=["PADDED"], pad_length=255).serialize()
    before = peer.credit[1]
    peer.send(padded * 300)
    assert peer.credit[1] - before > 200 * 1256

    site = Site(behave)
    peer = Peer(site)
    peer.send(peer.headers(1, fields=[*FIELDS, ("bad name", "")]))
    site.clock.advance(1)
    peer.receive()
    assert peer.received(RstStreamFrame)
    before = peer.credit[0]
    peer.send(DataFrame(1, bytes(16_384)).serialize() * 1024)
    assert peer.credit[0] - before == 16 * MIB


@pytest.mark.parametrize(("limit", "expected"), [(4 * MIB, INITIAL + 2 * MIB), (MIB, INITIAL + MIB // 2)])
def test_memory_budget(limit: int, expected: int) -> None:
    """Windows grow only into spare memory, and return it."""
    site = Site(behave)
    site.context.memory = memory = transfer_memory(limit)
    peer = Peer(site)
    upload(peer, 1, round_trips=5)
    assert (peer.credit[1] <= expected, memory.used_bytes) == (True, limit // 2)
    peer.send(RstStreamFrame(1))
    assert memory.used_bytes == 0


def test_first_windows_are_counted() -> None:
    """However many connections start an upload, their windows fit into the spare memory."""
    site = Site(behave)
    site.context.memory = transfer_memory(64 * MIB)
    site.context.memory.take_spare(14 * MIB)
    assert sum(upload(Peer(site), 1) - INITIAL for _ in range(5)) == 2 * MIB


@pytest.mark.parametrize(("limit", "shrinks"), [(16 * MIB, True), (64 * MIB, False)])
def test_slow_upload_returns_its_window(limit: int, shrinks: bool) -> None:
    """An upload that becomes slow loses its window only if memory is short, and earns it again."""
    site = Site(behave)
    site.context.memory = memory = transfer_memory(limit)
    peer = Peer(site)
    assert upload(peer, 1, round_trips=3) == 8 * MIB
    for _ in range(3):
        site.clock.advance(3)
        peer.use_credit(1)
    assert (memory.is_short, memory.used_bytes < 7 * MIB) == (False, shrinks)
    for _ in range(5):
        peer.use_credit(1)
    assert peer.credit[1] > 6 * MIB
    peer.send(RstStreamFrame(1))
    assert (memory.used_bytes, site.context.window_growth_bytes) == (0, 0)
