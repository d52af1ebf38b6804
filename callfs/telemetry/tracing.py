"""
Tracking of the user request on whose behalf code is running, including across nodes.

The web layer sets the origin once per request. Work that the request starts inherits it, because a coroutine runs
in a copy of its caller's context. Requests to other nodes propagate it, so that the nodes' logs can be correlated.
"""

import re
from collections.abc import Mapping
from contextvars import ContextVar

import msgspec

REQUEST_ID_HEADER = "X-CallFS-Request-ID"
USER_HEADER = "X-CallFS-User"

TRACE_HEADER = "traceparent"

_TRACE = re.compile(r"00-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-([0-9a-f]{2})")
_REQUEST_ID = re.compile(r"[0-9a-f]{16}")
_USER = re.compile(r"[A-Za-z0-9._@-]{1,64}")


class Origin(msgspec.Struct, frozen=True):
    """
    The user request that caused the current work.

    :param request_id: the ID that the user receives in ``X-Request-ID``.
    :param user: the user's ID, or an empty string on unauthenticated routes.
    :param trace: the trace ID and flags from the client's ``traceparent``, joined by a hyphen, or an empty string.
    """

    request_id: str
    user: str
    trace: str = ""

    @property
    def trace_id(self) -> str:
        """The client's trace ID, or an empty string if there is none."""
        return self.trace.partition("-")[0]


_current: ContextVar[Origin | None] = ContextVar("callfs_origin", default=None)


def enter(origin: Origin) -> None:
    """Set the origin for the rest of this coroutine and for everything that it starts."""
    _current.set(origin)


def current() -> Origin | None:
    """Return the current origin, or ``None`` for work that the node initiates itself."""
    return _current.get()


def headers() -> dict[str, str]:
    """Return the headers that propagate the current origin to another node."""
    origin = _current.get()
    if origin is None:
        return {}
    result = {REQUEST_ID_HEADER: origin.request_id}
    if origin.user:
        result[USER_HEADER] = origin.user
    if origin.trace:
        trace_id, _, flags = origin.trace.partition("-")
        # A request ID has the same format as a span ID.
        result[TRACE_HEADER] = f"00-{trace_id}-{origin.request_id}-{flags}"
    return result


def parse_trace(request_headers: Mapping[str, str]) -> str:
    """
    Return the W3C Trace Context trace of a request, for :attr:`Origin.trace`.

    :param request_headers: the headers, keyed by lowercase name.
    :return: the trace, or an empty string if the header is missing or malformed.
    """
    traceparent = request_headers.get(TRACE_HEADER)
    found = None if traceparent is None else _TRACE.fullmatch(traceparent)
    return f"{found[1]}-{found[2]}" if found else ""


def from_headers(request_headers: Mapping[str, str]) -> Origin | None:
    """
    Parse the origin that another node propagated. Trust it only if the caller has the internal secret.

    :param request_headers: the headers, keyed by lowercase name.
    :return: the origin, or ``None`` if the request ID is missing or a value is malformed.
    """
    request_id = request_headers.get(REQUEST_ID_HEADER.lower(), "")
    user = request_headers.get(USER_HEADER.lower(), "")
    if _REQUEST_ID.fullmatch(request_id) is None or (user and _USER.fullmatch(user) is None):
        return None
    return Origin(request_id, user, parse_trace(request_headers))
