"""Writing to a socket without waiting for the reactor."""

import socket

import pytest
from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactor

from callfs.runtime.tcp import DirectWriter, buffered_bytes


@pytest.fixture
def ends():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        transport = Connection(ours, Protocol(), MemoryReactor())
        transport.connected = True
        theirs.setblocking(False)
        yield transport, theirs


def test_data_never_overtakes_buffered_data(ends):
    transport, peer = ends
    writer = DirectWriter(transport)
    writer.write(b"1")
    assert peer.recv(10) == b"1"
    transport.write(b"2")
    writer.write(b"3")
    transport.doWrite()
    assert peer.recv(10) == b"23"


def test_a_fast_peer_does_not_keep_the_reactor_waiting(ends):
    transport, peer = ends
    writer = DirectWriter(transport)
    for _ in range(256):
        writer.write(bytes(32_768))
        if buffered_bytes(transport):
            break
        assert len(peer.recv(65_536)) == 32_768
    assert buffered_bytes(transport) == 32_768
