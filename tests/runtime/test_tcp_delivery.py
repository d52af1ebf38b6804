"""Whether a peer has received everything, which decides whether a download uses up a link."""

import socket

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock

from callfs.runtime.tcp import unacked_bytes, wait_until_acked
from tests.support.waiting import eventually


@pytest.mark.parametrize("cancels", [False, True])
@pytest.mark.parametrize("is_delivered", [False, True])
def test_a_connection_that_ends_between_two_polls(is_delivered, cancels):
    reactor, results = MemoryReactorClock(), []
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        transport = Connection(listener.accept()[0], Protocol(), reactor)
        transport.connected = True
        transport.write(b"content")
        waiting = Deferred.fromCoroutine(wait_until_acked(transport, reactor))
        waiting.addErrback(lambda failure: not failure.trap(CancelledError)).addBoth(results.append)
        reactor.advance(0)
        if is_delivered:
            transport.doWrite()
            eventually(lambda: unacked_bytes(transport) == 0, what="the acknowledgment")
        transport.connectionLost(connectionDone)
        if cancels:
            waiting.cancel()
        reactor.advance(1)
    assert results == [is_delivered]
