"""
The protocol state of an HTTP/2 server connection: stream states, settings and send windows (RFC 9113).

A session turns received bytes into events and collects the frames to send. It performs no I/O. Header fields and
body lengths are checked in :mod:`callfs.web.server.streams`, so that a bad request fails only its own stream.
"""

import struct
from collections import deque
from collections.abc import Iterator, Sequence

import msgspec

from callfs.web.server.http2 import frames
from callfs.web.server.http2.compression import HeaderDecoder, HeaderEncoder
from callfs.web.server.http2.frames import (
    MAX_FRAME_BYTES,
    UINT31,
    ErrorCode,
    FrameReader,
    ProtocolError,
    frame_header,
)
from callfs.web.server.streams.flood import MAX_RESETS
from callfs.web.server.streams.stream import MAX_STREAMS

INITIAL_WINDOW_BYTES = 65_535
CONNECTION_WINDOW_BYTES = 64 * 1024 * 1024
"""
The receive window of the connection. It is refilled on receipt, so that a stalled upload never blocks another. The
windows of the streams limit memory.
"""

_SETTING = struct.Struct(">HI")
_HEADER_TABLE_SIZE = 1
_ENABLE_PUSH = 2
_MAX_CONCURRENT_STREAMS = 3
_INITIAL_WINDOW_SIZE = 4
_MAX_FRAME_SIZE = 5
_MAX_HEADER_LIST_SIZE = 6
_ENABLE_CONNECT_PROTOCOL = 8
_OWN_SETTINGS = _SETTING.pack(_MAX_CONCURRENT_STREAMS, MAX_STREAMS) + _SETTING.pack(_MAX_HEADER_LIST_SIZE, 65_536)
_VALID_SETTINGS = {
    _ENABLE_PUSH: (range(2), ErrorCode.PROTOCOL_ERROR),
    _INITIAL_WINDOW_SIZE: (range(UINT31 + 1), ErrorCode.FLOW_CONTROL_ERROR),
    _MAX_FRAME_SIZE: (range(MAX_FRAME_BYTES, 2**24), ErrorCode.PROTOCOL_ERROR),
    _ENABLE_CONNECT_PROTOCOL: (range(2), ErrorCode.PROTOCOL_ERROR),
}


class RequestReceived(msgspec.Struct, frozen=True):
    """The client opened a stream."""

    stream_id: int
    fields: Sequence[tuple[bytes, bytes]]
    has_body: bool


class DataReceived(msgspec.Struct, frozen=True):
    """Part of a request body arrived. Trailers are reported as an empty last part."""

    stream_id: int
    data: bytes
    padding_bytes: int
    is_last: bool


class StreamReset(msgspec.Struct, frozen=True):
    """The client reset a stream, or caused a stream error."""

    stream_id: int


class WindowUpdated(msgspec.Struct, frozen=True):
    """The send window of a stream or of the connection grew."""


class OverheadReceived(msgspec.Struct, frozen=True):
    """
    SETTINGS, PING, or an empty frame of a reset stream arrived. SETTINGS can change the send windows.

    Frames that are simply ignored have no event. They cost little, and browsers send priorities with every request.
    """


class GoAwayReceived(msgspec.Struct, frozen=True):
    """The client will open no more streams."""


Event = RequestReceived | DataReceived | StreamReset | WindowUpdated | OverheadReceived | GoAwayReceived


class _StreamState(msgspec.Struct):
    """The state of an open or half-closed stream."""

    is_receiving: bool
    is_sending: bool = True
    send_balance: int = 0
    """The client's window increments minus the bytes sent. The send window is this plus the initial window."""


class Session:
    """
    The server side of an HTTP/2 connection. Output for a closed stream is dropped.

    :ivar highest_stream_id: the ID of the client's newest stream.
    :ivar output_bytes: the length of the data that :meth:`take_output` would return.
    """

    def __init__(self) -> None:
        self.highest_stream_id = 0
        self.output_bytes = 0
        self._output: list[bytes | memoryview] = []
        self._reader = FrameReader()
        self._decoder = HeaderDecoder()
        self._encoder = HeaderEncoder()
        self._streams: dict[int, _StreamState] = {}
        self._recently_reset: deque[int] = deque(maxlen=MAX_STREAMS + MAX_RESETS)
        """The streams that this side reset. Their frames may still be in flight, and are ignored (section 5.1)."""
        self._has_settings = False
        self._goaway_stream_id = UINT31
        self._initial_send_window = self._send_window = INITIAL_WINDOW_BYTES
        self._received_bytes = 0
        """The number of flow-controlled bytes received since the connection's window was last refilled."""
        self._send_frame(frames.SETTINGS, 0, 0, _OWN_SETTINGS)
        self._send_frame(frames.WINDOW_UPDATE, 0, 0, (CONNECTION_WINDOW_BYTES - INITIAL_WINDOW_BYTES).to_bytes(4))

    # Input.

    def receive(self, data: bytes) -> Iterator[Event]:
        """
        Yield the events that ``data`` completes. Each frame is processed only when the next event is requested.

        :raises ProtocolError: the connection must be closed.
        """
        for kind, flags, stream_id, content, padding_bytes in self._reader.read(data):
            if kind != frames.SETTINGS and not self._has_settings:
                raise ProtocolError("the first frame is not SETTINGS")
            event: Event | None = None
            if kind == frames.HEADERS:
                event = self._receive_headers(stream_id, content, bool(flags & frames.END_STREAM))
            elif kind == frames.DATA:
                self._refill_connection_window(len(content) + padding_bytes)
                event = self._receive_data(stream_id, content, padding_bytes, bool(flags & frames.END_STREAM))
            elif kind == frames.WINDOW_UPDATE:
                event = self._receive_window_update(stream_id, int.from_bytes(content) & UINT31)
            else:
                event = self._receive_control_frame(kind, flags, stream_id, content)
            if event is not None:
                yield event

    def _find(self, stream_id: int) -> _StreamState | None:
        """Return the state of a stream that the client has opened, or ``None`` if it is closed."""
        if stream_id > self.highest_stream_id or stream_id % 2 == 0:
            raise ProtocolError("frame on an idle stream")
        return self._streams.get(stream_id)

    def _receive_headers(self, stream_id: int, block: bytes, is_last: bool) -> Event | None:
        fields = self._decoder.decode(block)  # even an ignored block changes the dynamic table
        if stream_id > self.highest_stream_id and stream_id % 2:
            self.highest_stream_id = stream_id
            self._streams[stream_id] = _StreamState(is_receiving=not is_last)
            return RequestReceived(stream_id, fields, not is_last)
        if self._find(stream_id) is None and stream_id not in self._recently_reset:
            raise ProtocolError("HEADERS on a closed stream")
        if not is_last:
            raise ProtocolError("trailers without END_STREAM")
        return self._receive_data(stream_id, b"", 0, True)

    def _receive_data(self, stream_id: int, data: bytes, padding_bytes: int, is_last: bool) -> Event | None:
        state = self._find(stream_id)
        if state is None and stream_id in self._recently_reset:
            return None if data else OverheadReceived()
        if state is None or not state.is_receiving:
            return self._fail_stream(stream_id, ErrorCode.STREAM_CLOSED)
        if is_last:
            state.is_receiving = False
            if not state.is_sending:
                del self._streams[stream_id]
        return DataReceived(stream_id, data, padding_bytes, is_last)

    def _refill_connection_window(self, count: int) -> None:
        self._received_bytes += count
        if self._received_bytes >= CONNECTION_WINDOW_BYTES // 4:
            self._send_frame(frames.WINDOW_UPDATE, 0, 0, self._received_bytes.to_bytes(4))
            self._received_bytes = 0

    def _receive_window_update(self, stream_id: int, increment: int) -> Event | None:
        if not increment:
            raise ProtocolError("window increment of 0")
        if not stream_id:
            self._send_window += increment
            if self._send_window > UINT31:
                raise ProtocolError("send window too large", ErrorCode.FLOW_CONTROL_ERROR)
        elif (state := self._find(stream_id)) is not None:
            state.send_balance += increment
            if self._initial_send_window + state.send_balance > UINT31:
                return self._fail_stream(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
        return WindowUpdated()

    def _receive_control_frame(self, kind: int, flags: int, stream_id: int, content: bytes) -> Event | None:
        if kind == frames.RST_STREAM:
            if self._find(stream_id) is None:
                return None
            del self._streams[stream_id]
            return StreamReset(stream_id)
        if kind == frames.GOAWAY:
            return GoAwayReceived()
        if kind == frames.PUSH_PROMISE:
            raise ProtocolError("PUSH_PROMISE from a client")
        if kind == frames.SETTINGS and flags & frames.ACK and content:
            raise ProtocolError("SETTINGS acknowledgment with content", ErrorCode.FRAME_SIZE_ERROR)
        if kind not in (frames.SETTINGS, frames.PING) or flags & frames.ACK:
            return None
        if kind == frames.SETTINGS:
            self._apply_settings(content)
        self._send_frame(kind, frames.ACK, 0, content if kind == frames.PING else b"")
        return OverheadReceived()

    def _apply_settings(self, content: bytes) -> None:
        self._has_settings = True
        for setting, value in _SETTING.iter_unpack(content):
            if (rule := _VALID_SETTINGS.get(setting)) is not None and value not in rule[0]:
                raise ProtocolError("invalid setting", rule[1])
            if setting == _HEADER_TABLE_SIZE:
                self._encoder.limit_table(value)
            elif setting == _INITIAL_WINDOW_SIZE:
                self._initial_send_window = value
        if any(self._initial_send_window + state.send_balance > UINT31 for state in self._streams.values()):
            raise ProtocolError("send window too large", ErrorCode.FLOW_CONTROL_ERROR)

    def _fail_stream(self, stream_id: int, error: ErrorCode) -> StreamReset:
        self._streams.pop(stream_id, None)
        self._recently_reset.append(stream_id)
        self._send_frame(frames.RST_STREAM, 0, stream_id, error.to_bytes(4))
        return StreamReset(stream_id)

    # Output.

    def send_window(self, stream_id: int) -> int:
        """Return the number of bytes that flow control allows a stream to send. It can be negative."""
        state = self._streams.get(stream_id)
        return 0 if state is None else min(self._send_window, self._initial_send_window + state.send_balance)

    def send_headers(self, stream_id: int, fields: Sequence[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""
        if (state := self._streams.get(stream_id)) is None:
            return
        block = self._encoder.encode(fields)
        kind, flags = frames.HEADERS, frames.END_STREAM if is_last else 0
        while len(block) > MAX_FRAME_BYTES:
            self._send_frame(kind, flags, stream_id, block[:MAX_FRAME_BYTES])
            kind, flags, block = frames.CONTINUATION, 0, block[MAX_FRAME_BYTES:]
        self._send_frame(kind, flags | frames.END_HEADERS, stream_id, block)
        if is_last:
            self._end_response(stream_id, state)

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`, in as many frames as it needs."""
        if (state := self._streams.get(stream_id)) is None:
            return
        self._send_window -= len(data)
        state.send_balance -= len(data)
        if len(data) > MAX_FRAME_BYTES:
            header = frame_header(frames.DATA, 0, stream_id, MAX_FRAME_BYTES)
            ends = range(MAX_FRAME_BYTES, len(data), MAX_FRAME_BYTES)
            for end in ends:
                self._output += (header, data[end - MAX_FRAME_BYTES : end])
            self.output_bytes += len(ends) * (len(header) + MAX_FRAME_BYTES)
            data = data[ends[-1] :]
        self._send_frame(frames.DATA, frames.END_STREAM if is_last else 0, stream_id, data)
        if is_last:
            self._end_response(stream_id, state)

    def _end_response(self, stream_id: int, state: _StreamState) -> None:
        state.is_sending = False
        if not state.is_receiving:
            del self._streams[stream_id]

    def send_window_update(self, stream_id: int, increment: int) -> None:
        """Let the client send ``increment`` more bytes on a stream, unless its request has ended."""
        if increment and (state := self._streams.get(stream_id)) is not None and state.is_receiving:
            self._send_frame(frames.WINDOW_UPDATE, 0, stream_id, increment.to_bytes(4))

    def send_reset(self, stream_id: int, error: ErrorCode) -> None:
        """Close a stream with RST_STREAM."""
        if stream_id in self._streams:
            self._fail_stream(stream_id, error)

    def send_goaway(self, last_stream_id: int, error: ErrorCode = ErrorCode.NO_ERROR) -> None:
        """Send GOAWAY. Streams up to ``last_stream_id`` can still be completed (section 6.8)."""
        self._goaway_stream_id = min(self._goaway_stream_id, last_stream_id)  # it must never increase
        self._send_frame(frames.GOAWAY, 0, 0, self._goaway_stream_id.to_bytes(4) + error.to_bytes(4))

    def _send_frame(self, kind: int, flags: int, stream_id: int, payload: bytes | memoryview) -> None:
        header = frame_header(kind, flags, stream_id, len(payload))
        self._output += (header, payload)
        self.output_bytes += len(header) + len(payload)

    def take_output(self) -> bytes:
        """Return and remove the frames that are waiting to be sent."""
        output, self._output, self.output_bytes = self._output, [], 0
        return b"".join(output)
