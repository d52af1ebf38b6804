"""
The wire format between Raft peers: a 4-byte big-endian length followed by that many bytes.

An oversized frame is rejected as soon as its length is known, before its body is buffered.

After the handshake, each frame is one of the types below. Raft messages are carried in them as opaque bytes.
"""

from collections.abc import Iterator

import msgspec

MAX_FRAME_BYTES = 16 * 1024 * 1024
"""The maximum size of a frame from an authenticated peer, excluding the length prefix."""

_LENGTH_BYTES = 4


class FrameTooLong(Exception):
    """A frame exceeds the size limit."""


def add_length_prefix(body: bytes) -> bytes:
    """
    Prefix a frame body with its length.

    :raises FrameTooLong: the body exceeds the receiver's limit.
    """
    if len(body) > MAX_FRAME_BYTES:
        raise FrameTooLong(f"a frame of {len(body)} bytes is over the limit of {MAX_FRAME_BYTES}")
    return len(body).to_bytes(_LENGTH_BYTES, "big") + body


class FrameBuffer:
    """
    A buffer that assembles received bytes into frames.

    :param limit_bytes: the maximum frame size. It may be changed between frames.
    """

    def __init__(self, limit_bytes: int = MAX_FRAME_BYTES) -> None:
        self.limit_bytes = limit_bytes
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[bytes]:
        """
        Add received bytes, and yield the completed frames.

        Frames are yielded one at a time, so a limit that is changed while handling one frame applies to the next.

        :raises FrameTooLong: the rest of the stream cannot be parsed, and the connection must be closed.
        """
        self._buffer += data
        start = 0
        try:
            while (body_start := start + _LENGTH_BYTES) <= len(self._buffer):
                length = int.from_bytes(self._buffer[start:body_start], "big")
                if length > self.limit_bytes:
                    raise FrameTooLong(f"a frame of {length} bytes is over the limit of {self.limit_bytes}")
                if body_start + length > len(self._buffer):
                    return
                start = body_start + length
                yield bytes(self._buffer[body_start:start])
        finally:
            del self._buffer[:start]


class _Frame(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Ping(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=0):
    """A keep-alive from the dialer."""


class Pong(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=1):
    """A keep-alive from the acceptor, which also confirms that it recently received data."""


class Message(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=2):
    """A one-way message, which may be lost."""

    payload: bytes


class RequestFrame(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=3):
    """A request, numbered by the dialer."""

    number: int
    payload: bytes


class ResponseFrame(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=4):
    """The response to the request with this number."""

    number: int
    payload: bytes


class Declined(_Frame, frozen=True, array_like=True, forbid_unknown_fields=True, tag=5):
    """
    A notice that the request with this number was declined. ``reason`` is a code.

    The request had no effect, unless the reason is ``failed``.
    """

    number: int
    reason: str


Frame = Ping | Pong | Message | RequestFrame | ResponseFrame | Declined

_DECODER: msgspec.msgpack.Decoder[Frame] = msgspec.msgpack.Decoder(Frame)
encode = msgspec.msgpack.Encoder().encode


class MalformedFrame(Exception):
    """A frame cannot be decoded."""


def decode(body: bytes) -> Frame:
    """
    Decode a frame.

    :raises MalformedFrame: the data is not a valid frame.
    """
    try:
        return _DECODER.decode(body)
    except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
        raise MalformedFrame("malformed frame") from None
