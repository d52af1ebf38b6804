"""Frames: any bytes, in any pieces."""

import contextlib
from collections.abc import Callable, Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.cluster.command_envelope import MalformedRequest, Request, decode_request
from callfs.cluster.rpc_messages import (
    Changed,
    Chunk,
    Forward,
    Join,
    LogPosition,
    MalformedRpc,
    Offer,
    Places,
    Refused,
    SnapshotPosition,
    decode_rpc_request,
    decode_rpc_response,
)
from callfs.cluster.transport.frames import (
    MAX_FRAME_BYTES,
    Declined,
    FrameBuffer,
    FrameTooLong,
    MalformedFrame,
    Ping,
    RequestFrame,
    add_length_prefix,
    decode,
)
from callfs.raft.membership import Member, Membership
from callfs.raft.types import SnapshotMeta


@given(st.lists(st.binary(max_size=200), max_size=10), st.lists(st.integers(1, 50)))
def test_frames_come_out_as_they_went_in_whatever_the_pieces(bodies: list[bytes], cuts: list[int]) -> None:
    """However the stream is cut, the frames are the same."""
    stream = b"".join(add_length_prefix(body) for body in bodies)
    buffer, out = FrameBuffer(), []
    for size in [*cuts, len(stream)]:
        piece, stream = stream[:size], stream[size:]
        out += list(buffer.feed(piece))
    assert out == bodies


def test_a_long_frame_is_refused_when_its_length_is_known() -> None:
    """Of a frame over the limit no byte is waited for."""
    buffer = FrameBuffer()
    with pytest.raises(FrameTooLong):
        list(buffer.feed((MAX_FRAME_BYTES + 1).to_bytes(4, "big")))


def test_the_limit_may_change_between_two_frames() -> None:
    """What a frame changes holds for the next, even of the same piece."""
    buffer = FrameBuffer(4)
    seen = []
    for body in buffer.feed(add_length_prefix(b"tiny") + add_length_prefix(b"longer than four")):
        seen.append(body)
        buffer.limit_bytes = 100
    assert seen == [b"tiny", b"longer than four"]


def test_no_frame_is_made_that_nobody_would_read() -> None:
    """The sender refuses what the receiver would."""
    with pytest.raises(FrameTooLong):
        add_length_prefix(bytes(MAX_FRAME_BYTES + 1))


MEMBERSHIP = Membership("c1", (Member("n1", "d1", "n1:1", "http://n1", True),))
GOOD: Sequence[tuple[Callable[[bytes], object], type[Exception], object]] = (
    (decode, MalformedFrame, Ping()),
    (decode, MalformedFrame, RequestFrame(7, b"question")),
    (decode, MalformedFrame, Declined(7, "busy")),
    (decode_rpc_request, MalformedRpc, Forward((b"1", b"2"))),
    (decode_rpc_request, MalformedRpc, Join("n1", "n1:1", "http://n1")),
    (decode_rpc_request, MalformedRpc, Offer(SnapshotMeta(9, 2, MEMBERSHIP), 5, bytes(32))),
    (decode_rpc_request, MalformedRpc, Chunk(bytes(32), 5, b"data", bytes(8))),
    (decode_rpc_response, MalformedRpc, Places((LogPosition(1, 2), Refused("BUSY")))),
    (decode_rpc_response, MalformedRpc, Changed(MEMBERSHIP)),
    (decode_rpc_response, MalformedRpc, SnapshotPosition(5, False)),
    (decode_request, MalformedRequest, Request(1, 2, 1, 5, b"command")),
)
"""Parsers, what each refuses with, and what it understands."""


@given(
    st.sampled_from(GOOD),
    st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=3),
    st.integers(0, 200),
    st.binary(max_size=4),
)
def test_what_was_changed_on_the_way_is_either_understood_or_refused(
    good: tuple[Callable[[bytes], object], type[Exception], object],
    changes: list[tuple[int, int]],
    cut_at: int,
    more: bytes,
) -> None:
    """No parser of the cluster raises anything but its own refusal, wherever in a good message the bad byte is."""
    parse, refusal, message = good
    data = bytearray(msgspec.msgpack.encode(message))
    assert parse(bytes(data)) == message
    for at, value in changes:
        data[at % len(data)] = value
    with contextlib.suppress(refusal):
        parse(bytes(data[:cut_at]) + more)


@pytest.mark.parametrize("depth", [100, 100_000])
def test_deep_nesting_is_refused(depth: int) -> None:
    """Arrays in arrays don't exhaust the stack."""
    data = b"\x91" * depth
    with pytest.raises(MalformedFrame):
        decode(data)
    with pytest.raises(MalformedRpc):
        decode_rpc_request(data)
    with pytest.raises(MalformedRequest):
        decode_request(data)
