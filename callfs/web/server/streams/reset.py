"""The reasons for resetting a stream."""

from __future__ import annotations

import enum


class ResetReason(enum.Enum):
    """The reason for a stream reset. Each HTTP version maps it to its own error code."""

    UNWANTED = enum.auto()
    """The response is complete, and the rest of the request is not needed."""
    FAILED = enum.auto()
    """The response cannot be completed."""
    CANCELLED = enum.auto()
    """The request was canceled, or the client stopped reading the response for too long."""
    REFUSED = enum.auto()
    """The request was not processed, so the client may safely retry it on another connection."""
