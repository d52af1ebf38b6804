"""
Decides whether a failure to connect is worth waiting out.

The server's messages are localized, so only its SQLSTATE counts. libpq does not keep that for a failed connection,
and ``PQping`` cannot tell "too many connections" from a wrong password. The attempt is therefore repeated with
libpq set to report SQLSTATEs in place of the server's messages.
"""

import ctypes
import re
import select
import sys
import time

from psycopg import pq
from psycopg.pq.misc import find_libpq_full_path

_VERBOSITY_SQLSTATE = 3
_SQLSTATE = re.compile(rb":  ([0-9A-Z]{5})$", re.MULTILINE)
_TRANSIENT_CLASSES = (b"53", b"57")
"""The SQLSTATE classes of a server that is overloaded, starting, recovering from a crash or stopping."""
_CLIENT_MISCONFIGURED = re.compile(rb"SSL(?! SYSCALL)|invalid")
"""libpq's own errors have no code. They are always in English, because this process never sets ``LC_MESSAGES``."""
_POOLER_WAITING = re.compile(r"server_login_retry|client_login_timeout")
_EVENTS: dict[int, int] = {pq.PollingStatus.READING: select.POLLIN, pq.PollingStatus.WRITING: select.POLLOUT}


def is_pooler_waiting(error: Exception) -> bool:
    """Return whether PgBouncer has no server yet. It uses one SQLSTATE for everything, but is always in English."""
    return _POOLER_WAITING.search(str(error)) is not None


def may_connect_later(conninfo: str, timeout_seconds: float) -> bool:
    """Try to connect, and return whether that succeeds now or may succeed without operator action. This blocks."""
    failure = _try_to_connect(conninfo, time.monotonic() + timeout_seconds)
    if codes := _SQLSTATE.findall(failure):
        return any(code.startswith(_TRANSIENT_CLASSES) for code in codes)
    return not _CLIENT_MISCONFIGURED.search(failure)


def _try_to_connect(conninfo: str, deadline: float) -> bytes:
    """Return libpq's error message, which is empty after a success or a timeout."""
    connection = pq.PGconn.connect_start(conninfo.encode())
    try:
        # psycopg does not wrap this function. A lookup in its extension module finds the libpq that it uses.
        library = find_libpq_full_path() if pq.__impl__ == "python" else sys.modules[pq.PGconn.__module__].__file__
        ctypes.CDLL(library).PQsetErrorVerbosity(ctypes.c_void_p(connection.pgconn_ptr), _VERBOSITY_SQLSTATE)
        status: int = pq.PollingStatus.WRITING
        while connection.status != pq.ConnStatus.BAD:
            if status not in _EVENTS:
                return b""
            poll = select.poll()
            poll.register(connection.socket, _EVENTS[status])
            if not poll.poll(max(0.0, deadline - time.monotonic()) * 1000):
                return b""
            status = connection.connect_poll()
        return connection.error_message
    finally:
        connection.finish()
