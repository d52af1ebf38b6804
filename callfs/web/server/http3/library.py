"""
Overrides that make ``aioquic`` fail only the stream of a malformed request, never the connection.

Headers and lengths are validated by CallFS, as for HTTP/2 (:mod:`callfs.web.server.streams.request`). This module
relies on ``aioquic`` internals, so the library is pinned to a minor release and tests cover each change.
"""

from dataclasses import dataclass
from typing import Any

from aioquic.buffer import encode_uint_var
from aioquic.h3.connection import (
    ErrorCode,
    ExcessiveLoad,
    FrameType,
    H3Connection,
    H3Stream,
    HeadersState,
    Setting,
    encode_frame,
)
from aioquic.h3.events import DataReceived, H3Event, HeadersReceived

_MAX_REQUEST_STREAM_ID = 2**62 - 4
"""The highest request stream ID. A GOAWAY with this ID announces shutdown without refusing in-flight requests."""


@dataclass
class HeadersTooLong(H3Event):
    """An event for request headers that exceed the advertised limit. The rest of the request is discarded."""

    stream_id: int


class ServerH3Connection(H3Connection):
    """The server side of HTTP/3 on a QUIC connection."""

    def announce_shutdown(self) -> None:
        """Send a GOAWAY that announces shutdown but lets in-flight requests complete."""
        assert self._local_control_stream_id is not None
        self._quic.send_stream_data(
            self._local_control_stream_id, encode_frame(FrameType.GOAWAY, encode_uint_var(_MAX_REQUEST_STREAM_ID))
        )

    def end_request(self, stream_id: int, error: ErrorCode) -> None:
        """Terminate whichever directions of a request stream are still open."""
        stream = self._stream.get(stream_id)
        if stream is not None:
            stream.terminated = False
            self.terminate_request(stream_id, error_code=error)

    def _get_local_settings(self) -> dict[int, int]:
        settings = super()._get_local_settings()
        # WebSockets over HTTP/3 are not supported.
        settings.pop(Setting.ENABLE_CONNECT_PROTOCOL, None)
        return settings

    def _check_content_length(self, stream: H3Stream) -> None:
        """Do nothing. Lengths are checked in :mod:`callfs.web.server.streams.stream`."""

    def _receive_request_data(self, stream: H3Stream, data: bytes, stream_ended: bool) -> list[H3Event]:
        try:
            return super()._receive_request_data(stream, data, stream_ended)
        except ExcessiveLoad:
            stream.buffer = b""
            stream.terminated = True
            if stream.headers_recv_state is not HeadersState.INITIAL:
                return [DataReceived(data=b"", stream_id=stream.stream_id, stream_ended=True)]
            self._mark_request_started(stream)
            return [HeadersTooLong(stream.stream_id)]

    def _handle_request_frame(
        self, frame_type: int, frame_data: bytes, stream: H3Stream, stream_ended: bool
    ) -> list[H3Event]:
        if frame_type == FrameType.HEADERS and stream.headers_recv_state is HeadersState.INITIAL:
            headers = self._decode_headers(stream.stream_id, frame_data)
            self._mark_request_started(stream)
            return [HeadersReceived(headers=headers, stream_id=stream.stream_id, stream_ended=stream_ended)]
        if frame_type == FrameType.HEADERS and stream.headers_recv_state is HeadersState.AFTER_HEADERS:
            # Decode and discard trailers.
            self._decode_headers(stream.stream_id, frame_data)
            stream.headers_recv_state = HeadersState.AFTER_TRAILERS
            return [DataReceived(data=b"", stream_id=stream.stream_id, stream_ended=stream_ended)]
        events: list[Any] = super()._handle_request_frame(frame_type, frame_data, stream, stream_ended)
        return events

    def _mark_request_started(self, stream: H3Stream) -> None:
        stream.headers_recv_state = HeadersState.AFTER_HEADERS
        self._last_request_id = max(self._last_request_id or 0, stream.stream_id)
