"""A UDP port: clients that begin, and datagrams that belong to nothing."""

import os
import socket
from functools import partial
from unittest import mock

from aioquic.buffer import Buffer
from aioquic.quic.packet import QuicHeader, QuicPacketType, pull_quic_header

from callfs.web.server.http3 import endpoint
from tests.support.http3 import HTTP3Wire
from tests.support.site import KEY, SiteCase, hello, open_connections

FILE = "/v1/files/x"
UNKNOWN_VERSION = b"\x1a\x2a\x3a\x4a"


def answers(address: tuple[str, int], datagrams: list[bytes]) -> list[QuicHeader]:
    """What comes back for these datagrams, until the port has answered one that it must answer."""
    found = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as plain:
        plain.settimeout(10)
        for data in (*datagrams, first_packet(UNKNOWN_VERSION, b"the last")):
            plain.sendto(data, address)
        while not found or found[-1].destination_cid != b"the last":
            found.append(pull_quic_header(Buffer(data=plain.recv(2048)), host_cid_length=8))
    return found[:-1]


def source_of_reply(address: tuple[str, int]) -> tuple[str, int]:
    """Return the address from which a server replies."""
    with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_DGRAM) as plain:
        plain.settimeout(10)
        plain.sendto(first_packet(UNKNOWN_VERSION, b"stranger"), address)
        host, port, *_ = plain.recvfrom(2048)[1]
        return host, port


def first_packet(version: bytes, source_id: bytes) -> bytes:
    """The head of a client's first packet, and nothing of use behind it."""
    head = b"\xc3" + version + b"\x08" + os.urandom(8) + bytes([len(source_id)]) + source_id
    return (head + b"\x00\x44\x00").ljust(1200, b"\x00")


class EndpointTests(SiteCase):
    """The port of a site."""

    async def test_wildcard_address(self) -> None:
        """A client gets its replies from the address that it used, not from the one that routing prefers."""
        await self.serve(hello, http_3=True)
        tls = self._certificate()
        for interface in ("0.0.0.0", "::"):
            protocol = self.site.build_http3_protocol(lambda: tls.credentials)
            port = self.reactor.listenUDP(0, protocol, interface=interface)
            self.addCleanup(port.stopListening)
            for host in ("127.0.0.2", *(("::1",) if interface == "::" else ())):
                address = (host, port.getHost().port)
                assert await self.in_thread(partial(source_of_reply, address)) == address

    async def test_versions(self) -> None:
        """A client that speaks another version is told which there are, but not when its packet is a short one."""
        await self.serve(hello, http_3=True)
        strange = first_packet(UNKNOWN_VERSION, b"stranger")
        (offer,) = await self.in_thread(lambda: answers(self.udp_address, [strange, strange[:100]]))
        assert offer.packet_type is QuicPacketType.VERSION_NEGOTIATION
        assert offer.destination_cid == b"stranger"
        assert 1 in (offer.supported_versions or ())

    async def test_noise(self) -> None:
        """What belongs to no connection is dropped without a word, and leaves nothing."""
        await self.serve(hello, http_3=True)
        noise = [
            b"",
            b"\x00",
            os.urandom(1200),
            b"\x40" + os.urandom(40),
            first_packet(b"\x00\x00\x00\x01", b"x")[:99],
        ]
        assert await self.in_thread(lambda: answers(self.udp_address, noise)) == []
        assert open_connections(self.site) == 0
        assert not self.faults()

    async def test_proof_of_address(self) -> None:
        """While many clients are opening connections, the next has to prove its address, and is served then."""
        await self.serve(hello, http_3=True)

        def client(_: HTTP3Wire) -> tuple[int, int]:
            with HTTP3Wire(self.udp_address, self.trust()) as second:
                return second.quic._retry_count, second.request("GET", FILE, KEY, None).status

        with mock.patch.object(endpoint, "MAX_PENDING_HANDSHAKES", 0):
            assert await self.talk_http_3(client) == (1, 200)

    async def test_no_early_data(self) -> None:
        """No client gets a ticket for coming back: with one it could send requests that others can repeat."""
        await self.serve(hello, http_3=True)
        tickets: list[object] = []

        def client(wire: HTTP3Wire) -> None:
            wire.quic._session_ticket_handler = tickets.append
            wire.request("GET", FILE, KEY, None)

        await self.talk_http_3(client)
        assert not tickets
