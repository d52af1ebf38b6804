"""Tells whether a new TLS connection will use HTTP/2, without reading from it. It can then still be passed on."""

import socket
from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.web.server.http.tls_negotiator import HTTP_2, TLS_RECORD

_WAIT_SECONDS = 1.0
_HEADER_BYTES = 5
_MAX_RECORD_BYTES = _HEADER_BYTES + 2**14
_ALPN_ENTRY = bytes([len(HTTP_2)]) + HTTP_2


def may_offer_http2(data: bytes) -> bool:
    """
    Return whether the first bytes from a client could be a ClientHello that offers HTTP/2 (RFC 7301, section 3.1).

    The record is not parsed, because a wrong answer affects only the choice of the process.
    """
    is_complete = len(data) >= _HEADER_BYTES + int.from_bytes(data[3:_HEADER_BYTES])
    return data.startswith(TLS_RECORD) and (_ALPN_ENTRY in data or not is_complete)


@implementer(IReadDescriptor)
class HelloReader:
    """
    A reader that looks once at the first bytes of a connection. Nothing else may read from it meanwhile.

    :param done: called with whether the client may choose HTTP/2, which is also true if it stays silent.
    """

    def __init__(self, connection: socket.socket, reactor: Any, done: Callable[[bool], object]) -> None:
        self._connection = connection
        self._reactor = reactor
        self._done = done
        self._timer = reactor.callLater(_WAIT_SECONDS, self._finish, True)
        reactor.addReader(self)

    def fileno(self) -> int:
        """Return the descriptor that the reactor polls."""
        return self._connection.fileno()

    def logPrefix(self) -> str:
        """Return the log prefix that the reactor requires."""
        return "hello"

    def doRead(self) -> None:
        """Look at the data that has arrived."""
        try:
            data = self._connection.recv(_MAX_RECORD_BYTES, socket.MSG_PEEK)
        except OSError:
            data = b""  # the connection's protocol finds it closed too
        self._finish(may_offer_http2(data))

    def connectionLost(self, reason: Failure) -> None:
        """Leave a connection that has failed to its protocol."""
        self._finish(False)

    def _finish(self, may_be_http2: bool) -> None:
        if self._timer.active():
            self._timer.cancel()
        self._reactor.removeReader(self)
        self._done(may_be_http2)
