"""The TLS client, on real sockets against Twisted's TLS layer."""

import os
import socket
from io import BytesIO
from typing import Any
from unittest.mock import Mock

import pytest
from OpenSSL import SSL
from service_identity import CertificateError, VerificationError
from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import optionsForClientTLS
from twisted.internet.task import Clock
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.trial.unittest import TestCase
from twisted.web.client import FileBodyProducer

from callfs.backends.peer.tls import UnverifiedPeers, VerifiedPeers
from callfs.redis.access import RedisAccess
from callfs.runtime.http.client import HttpClient
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.tcp import DirectWriter, buffered_bytes, underlying_socket, underlying_transport
from callfs.runtime.tls_endpoints import TLSEndpoint
from tests.backends.peer.test_tls import Authority
from tests.backends.support import new_folder
from tests.cluster.nodes import until

reactor: Any = global_reactor
MIB = 1024 * 1024


class Recorder(Protocol):
    transport: Any

    def __init__(self) -> None:
        self.received = bytearray()
        self.reason: Exception | None = None

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Any = None) -> None:
        self.reason = reason.value

    async def receives(self, data: bytes) -> None:
        await until(lambda: len(self.received) >= len(data), "the data")
        assert self.received == data
        self.received.clear()

    async def lost(self) -> Exception | None:
        await until(lambda: self.reason is not None, "the end of the connection")
        return self.reason


class TLSEndpointTests(TestCase):
    timeout = 30

    def setUp(self) -> None:
        self.authority = Authority("trusted")
        self.client, self.server = Recorder(), Recorder()

    async def tearDown(self) -> None:
        for side in (self.client, self.server):
            if side.transport is not None:
                underlying_transport(side.transport).abortConnection()
                await side.lost()

    def listen(self, options: Any) -> int:
        factory: Any = Factory.forProtocol(lambda: self.server)
        if options is not None:
            factory = TLSMemoryBIOFactory(options, False, factory)
        port = reactor.listenTCP(0, factory, interface="127.0.0.1")
        self.addCleanup(port.stopListening)
        return int(port.getHost().port)

    async def connect(self, options: Any = None) -> None:
        """Return before the handshake."""
        tcp = TCP4ClientEndpoint(reactor, "127.0.0.1", self.listen(options or self.authority.server("node")))
        creator = optionsForClientTLS("node", trustRoot=self.authority.certificate)
        await connectProtocol(TLSEndpoint(creator, tcp), self.client)

    async def establish(self, options: Any = None) -> None:
        await self.connect(options)
        self.client.transport.write(b"hello")
        await self.server.receives(b"hello")

    async def assert_refused(self, options: Any, error: type[Exception]) -> None:
        await self.connect(options)
        self.client.transport.write(b"secret")
        assert isinstance(await self.client.lost(), error)
        await self.server.lost()
        assert not self.server.received

    async def test_another_host_receives_nothing(self) -> None:
        await self.assert_refused(self.authority.server("other"), VerificationError)

    async def test_an_untrusted_server_receives_nothing(self) -> None:
        await self.assert_refused(Authority("other").server("node"), SSL.Error)

    async def test_an_http_server_without_names_receives_nothing(self) -> None:
        policy = VerifiedPeers([self.authority.certificate])
        client = HttpClient(
            reactor, reactor, policy=policy, connect_seconds=30, idle_connections=1, retry_stale=False
        )
        url = f"https://127.0.0.1:{self.listen(self.authority.server())}"
        with pytest.raises(RequestFailed, match="no valid subjectAltName"):
            await client.short.request("PUT", url, "/", {}, b"secret", 20)
        await self.server.lost()
        assert not self.server.received

    async def test_a_redis_server_without_names_receives_nothing(self) -> None:
        ca_file = new_folder(self) / "ca.pem"
        ca_file.write_bytes(self.authority.pem)
        access = RedisAccess(f"127.0.0.1:{self.listen(self.authority.server())}", tls=True, ca_file=ca_file)
        await connectProtocol(access.endpoint(reactor, 30), self.client)
        self.client.transport.write(b"secret")
        assert isinstance(await self.client.lost(), CertificateError)
        await self.server.lost()
        assert not self.server.received

    async def test_an_error_of_the_creator_fails_the_attempt(self) -> None:
        tcp = TCP4ClientEndpoint(reactor, "127.0.0.1", self.listen(None))
        creator = Mock(clientConnectionForTLS=Mock(side_effect=SSL.Error))
        with pytest.raises(SSL.Error):
            await connectProtocol(TLSEndpoint(creator, tcp), self.client).addTimeout(10, reactor)
        await self.server.lost()
        assert not self.server.received

    async def test_closing_during_the_handshake_sends_the_output_first(self) -> None:
        await self.connect()
        self.client.transport.write(b"all")
        self.client.transport.loseConnection()
        assert isinstance(await self.server.lost(), ConnectionDone)
        assert self.server.received == b"all"

    async def test_close_notify_is_a_clean_end(self) -> None:
        await self.establish()
        self.server.transport.write(b"all")
        self.server.transport.loseConnection()
        assert isinstance(await self.client.lost(), ConnectionDone)
        assert self.client.received == b"all"

    async def test_truncation_is_detected(self) -> None:
        await self.establish()
        underlying_transport(self.server.transport).loseConnection()
        assert isinstance(await self.client.lost(), ConnectionLost)

    async def test_a_damaged_record_is_an_error(self) -> None:
        await self.establish()
        underlying_transport(self.server.transport).write(b"\x17\x03\x03\x00\x20" + bytes(32))
        assert isinstance(await self.client.lost(), SSL.Error)
        assert not self.client.received

    async def test_an_abort_is_not_a_clean_end(self) -> None:
        await self.establish()
        self.client.transport.abortConnection()
        self.client.transport.write(b"late")
        assert isinstance(await self.server.lost(), ConnectionLost)
        assert not self.server.received

    async def test_a_buffer_is_sent_in_one_write_without_delay(self) -> None:
        await self.establish()
        writes: list[bytes] = []
        self.patch(DirectWriter, "write", lambda _, data: writes.append(data))
        self.client.transport.write(bytes(256 * 1024))
        assert [len(each) // 1024 for each in writes] == [256]
        assert underlying_socket(self.client.transport).getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    async def test_a_producer_waits_for_the_handshake_and_for_the_server(self) -> None:
        await self.connect()
        body = RequestBody()
        self.client.transport.registerProducer(body, True)
        body.startProducing(self.client.transport)
        await body.write(b"first")
        await self.server.receives(b"first")
        count = 1
        while (writable := body.write(bytes(MIB))) is None:
            count += 1
            assert buffered_bytes(underlying_transport(self.client.transport)) < MIB
        await writable
        await self.server.receives(bytes(count * MIB))

    async def test_a_producer_that_counts_pauses_finishes(self) -> None:
        await self.connect()
        data = os.urandom(7 * MIB)
        body = FileBodyProducer(BytesIO(data), readSize=6 * MIB)
        self.client.transport.registerProducer(body, True)
        await body.startProducing(self.client.transport)
        self.client.transport.unregisterProducer()
        await self.server.receives(data)

    async def test_output_waits_for_a_renegotiation(self) -> None:
        options = self.authority.server("node")
        options._options |= SSL.OP_NO_TLSv1_3  # in Twisted 24.7, lowerMaximumSecurityTo also excludes TLS 1.2
        await self.establish(options)
        self.server.transport.pauseProducing()
        assert self.server.transport.getHandle().renegotiate()
        self.server.transport.write(b"begun")
        await self.client.receives(b"begun")
        self.client.transport.write(b"first ")
        self.client.transport.write(b"second")
        self.server.transport.resumeProducing()
        await self.server.receives(b"first second")

    async def test_a_paused_client_does_not_read(self) -> None:
        await self.establish()
        self.client.transport.pauseProducing()
        self.server.transport.write(b"later")
        assert underlying_transport(self.client.transport) not in reactor.getReaders()
        self.client.transport.resumeProducing()
        await self.client.receives(b"later")

    async def test_a_request_times_out_during_the_handshake(self) -> None:
        clock = Clock()
        client = HttpClient(
            reactor, clock, policy=UnverifiedPeers(), connect_seconds=30, idle_connections=1, retry_stale=False
        )
        url = f"https://127.0.0.1:{self.listen(None)}"
        response = Deferred.fromCoroutine(client.short.request("GET", url, "/", {}, b"", 5))
        await until(lambda: bool(self.server.received), "the start of the handshake")
        clock.advance(5)
        with pytest.raises(RequestFailed, match="timed out"):
            await response
        await self.server.lost()
