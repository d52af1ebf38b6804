"""
Overrides that adapt ``h2`` for a server behind proxies, where many users share one connection.

This module relies on ``h2`` internals, so the library is pinned to a minor release and tests cover each change:

- ``h2`` closes the whole connection on an invalid header or a wrong ``Content-Length``. Here only the stream fails.
  Headers are validated in :mod:`callfs.web.streams.request`, and lengths are checked in
  :mod:`callfs.web.streams.stream`.
- ``h2`` also closes the connection if a header block exceeds the advertised limit. Here it is decoded up to
  :data:`MAX_HEADER_BLOCK_BYTES`, so the HPACK tables stay synchronized and the request gets an error response.
- ``h2`` allows no further sending after either side's GOAWAY. Here in-flight requests complete, as described in RFC
  9113, section 6.8.
"""

from __future__ import annotations

from typing import Any

from h2.config import H2Configuration
from h2.connection import ConnectionState, H2Connection
from h2.errors import ErrorCodes
from hyperframe.frame import GoAwayFrame

from callfs.web.streams.reset import ResetReason

MAX_STREAM_ID = 2**31 - 1
"""The highest stream ID. A GOAWAY with this ID announces shutdown without refusing in-flight requests."""

RESET_ERROR_CODES = {
    ResetReason.UNWANTED: ErrorCodes.NO_ERROR,
    ResetReason.FAILED: ErrorCodes.INTERNAL_ERROR,
    ResetReason.CANCELLED: ErrorCodes.CANCEL,
    ResetReason.REFUSED: ErrorCodes.REFUSED_STREAM,
}


MAX_HEADER_BLOCK_BYTES = 256 * 1024


class ServerH2Connection(H2Connection):
    """The server side of an HTTP/2 connection."""

    def __init__(self) -> None:
        super().__init__(
            H2Configuration(
                client_side=False,
                header_encoding=None,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )

        self.decoder.max_header_list_size = MAX_HEADER_BLOCK_BYTES

    def _begin_new_stream(self, stream_id: int, allowed_ids: Any) -> Any:
        stream = super()._begin_new_stream(stream_id, allowed_ids)
        stream._initialize_content_length = _skip_content_length_check  # type: ignore[method-assign, assignment]
        return stream

    def _receive_goaway_frame(self, frame: GoAwayFrame) -> Any:
        received = super()._receive_goaway_frame(frame)
        self.state_machine.state = ConnectionState.SERVER_OPEN
        return received

    def send_goaway(self, last_stream_id: int, error: ErrorCodes = ErrorCodes.NO_ERROR) -> None:
        """Send GOAWAY, and continue serving streams up to ``last_stream_id``."""
        frame = GoAwayFrame(0)
        frame.last_stream_id = last_stream_id
        frame.error_code = error
        self._prepare_for_sending([frame])


def _skip_content_length_check(_headers: object) -> None:
    """Do nothing, replacing the ``Content-Length`` check in ``h2``."""
