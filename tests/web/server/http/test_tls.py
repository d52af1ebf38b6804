"""Connections to a TLS port: the handshake, back-pressure and closing, with HTTP/1."""

import contextlib
import os
import socket
import ssl
import time
from functools import partial

import pytest
from OpenSSL import SSL
from twisted.internet.defer import Deferred

from callfs.errors import ContentLost
from callfs.runtime.tcp import buffered_bytes
from callfs.web.messages import BlobBody, Request, Response
from callfs.web.server.http import tls_negotiator
from callfs.web.server.http.context import SiteSettings
from tests.support.http import Answer, Wire
from tests.support.site import KEY, SWIFT, FileReader, SiteCase, echo, hello, open_connections

MIB = 1024 * 1024


def request_head(method, *lines):
    fields = [f"{name}: {value}" for name, value in KEY.items()]
    return "\r\n".join([f"{method} /v1/files/x HTTP/1.1", "Host: x", *fields, *lines, "", ""]).encode()


@contextlib.contextmanager
def raw_tls(address, *offered, version=SSL.TLS1_3_VERSION):
    """Yield a TLS client and its socket. Unlike the standard library's, it can close one direction."""
    context = SSL.Context(SSL.TLS_CLIENT_METHOD)
    context.set_max_proto_version(version)
    if offered:
        context.set_alpn_protos(list(offered))
    with socket.create_connection(address) as plain:
        secure = SSL.Connection(context, plain)
        secure.set_connect_state()
        secure.do_handshake()
        yield secure, plain


def read_to_end(secure):
    """Return all remaining data, and whether it ended with close_notify."""
    data = bytearray()
    try:
        while True:
            data += secure.recv(65536)
    except SSL.Error as error:
        return bytes(data), isinstance(error, SSL.ZeroReturnError)


class TLSTests(SiteCase):
    """A site with a certificate."""

    async def test_http_1(self) -> None:
        """A client that can't do more speaks HTTP/1.1, requests one after the other, with bodies of any size."""
        await self.serve(echo, secure=True)

        def client(wire: Wire) -> list[Answer]:
            answers = []
            for size in (0, 10, 3 * MIB):
                wire.send_request("PUT", "/v1/files/x", {**KEY, "Content-Length": str(size)})
                wire.send(bytes(size))
                answers.append(wire.read_answer())
            return answers

        answers = await self.talk(client, tls=self.trust())
        assert [len(answer.body) for answer in answers] == [0, 10, 3 * MIB]
        assert answers[0]["Strict-Transport-Security"] == "max-age=31536000"

    async def test_plain_http(self) -> None:
        """Plain HTTP gets an answer that says what the port speaks, without HSTS."""
        await self.serve(hello, secure=True)
        answer = await self.get("/health")
        answer.refused(400, "BAD_REQUEST")
        assert answer.get("Strict-Transport-Security") is None
        await self.settled()

    async def test_slow_reader(self) -> None:
        """A client behind large buffers that reads slowly but steadily isn't cut off, over TLS either."""
        content = bytes(24 * MIB)

        async def blob(request: Request) -> Response:
            return Response(body=FileReader(content).whole())

        settings = SiteSettings(write_timeout_seconds=0.2, min_read_rate=4 * MIB)
        await self.serve(blob, settings, secure=True)

        def client(wire: Wire) -> int:
            wire.send_request("GET", "/v1/files/x", KEY)
            wire.read_head()
            received = len(wire.read_exactly(8 * MIB))
            time.sleep(1)
            return received + len(wire.read_exactly(len(content) - received))

        assert await self.talk(client, tls=self.trust(), receive_buffer_bytes=65536) == len(content)

    async def test_stalled_reader(self) -> None:
        """One that stops reading is."""

        async def large(request: Request) -> Response:
            return Response(body=BlobBody(reader, reader.whole().parts))

        reader = FileReader(bytes(32 * MIB))
        await self.serve(large, SWIFT, secure=True)
        wire = Wire(self.address, receive_buffer_bytes=65536)

        def client(secure: Wire) -> None:
            secure.send_request("GET", "/v1/files/x", KEY)
            secure.read_head()
            while not self.ended():
                time.sleep(0.05)

        await self.talk(client, tls=self.trust(), receive_buffer_bytes=65536)
        wire.close()
        assert [event["aborted"] for event in self.ended()] == [True]

    async def test_site_stops(self) -> None:
        """A connection that hasn't said anything yet doesn't keep the site from stopping."""
        site = await self.serve(hello, secure=True)
        with Wire(self.address):
            while not open_connections(site):
                await self.moment()
            await site.stop(5)
        assert open_connections(site) == 0

    async def test_untrusting_client(self) -> None:
        """A client that doesn't trust the certificate goes away, and nothing is left of it."""
        await self.serve(hello, secure=True)

        def client() -> str:
            try:
                Wire(self.address, tls=ssl.create_default_context())
            except ssl.SSLError as error:
                return error.reason or ""
            return "trusted"

        assert await self.in_thread(client) == "CERTIFICATE_VERIFY_FAILED"
        await self.settled()

    async def test_alpn(self):
        await self.serve(hello, secure=True)

        def negotiate(*offered):
            with raw_tls(self.address, *offered) as (secure, _):
                return secure.get_alpn_proto_negotiated()

        offers = ((b"http/1.1", b"h2"), (b"http/1.1",), (b"spdy/3",), ())
        chosen = await self.in_thread(lambda: [negotiate(*offer) for offer in offers])
        assert chosen == [b"h2", b"http/1.1", b"", b""]
        await self.settled()

    async def test_response_follows_the_half_close_of_the_client(self):
        await self.serve(echo, secure=True)
        body = os.urandom(8 * MIB)

        def client(version, notifies, shuts_down):
            with raw_tls(self.address, version=version) as (secure, plain):
                secure.sendall(request_head("PUT", f"Content-Length: {len(body)}") + body)
                if notifies:
                    secure.shutdown()
                if shuts_down:
                    plain.shutdown(socket.SHUT_WR)
                data, is_clean = read_to_end(secure)
                return data.endswith(body), is_clean

        for version in (SSL.TLS1_2_VERSION, SSL.TLS1_3_VERSION):
            for way in ((True, False), (False, True), (True, True)):
                assert await self.in_thread(partial(client, version, *way)) == (True, True), (version, way)
        await self.settled()

    async def test_truncated_upload_fails(self):
        await self.serve(echo, secure=True)

        def client():
            with raw_tls(self.address) as (secure, _):
                secure.sendall(request_head("PUT", "Transfer-Encoding: chunked") + b"2\r\nab\r\n")
                secure.shutdown()
                return read_to_end(secure)[0]

        assert not (await self.in_thread(client)).startswith(b"HTTP/1.1 2")
        await self.settled()
        assert [event["aborted"] for event in self.ended()] == [True]

    async def test_early_response_reaches_a_client_that_is_still_sending(self):
        await self.serve(hello, secure=True)

        def client():
            with raw_tls(self.address) as (secure, _):
                secure.sendall(request_head("PUT", f"Content-Length: {16 * MIB}") + bytes(16 * MIB))
                return read_to_end(secure)

        data, is_clean = await self.in_thread(client)
        assert data.endswith(b"hello")
        assert is_clean
        await self.settled()

    async def test_failed_response_ends_without_close_notify(self):
        async def failing(request):
            async def body():
                yield b"start"
                raise ContentLost("the rest is lost")

            return Response(body=body())

        await self.serve(failing, secure=True)

        def client():
            with raw_tls(self.address) as (secure, _):
                secure.sendall(request_head("GET").replace(b"HTTP/1.1", b"HTTP/1.0"))
                return read_to_end(secure)[1]

        assert not await self.in_thread(client)

    async def test_corrupt_record_closes_the_connection(self):
        await self.serve(hello, secure=True)

        def client(*offered):
            with raw_tls(self.address, *offered) as (secure, plain):
                plain.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
                with pytest.raises(SSL.Error, match="bad record mac"):  # noqa: PT012
                    while True:
                        secure.recv(100)
                return plain.recv(1)

        assert await self.in_thread(lambda: [client(), client(b"h2")]) == [b"", b""]
        await self.settled()
        assert self.faults() == []

    async def test_failure_to_encrypt_closes_the_connection(self):
        """OpenSSL refuses to send after half of a key update, which no client library can be made to produce."""

        def refuse(_data):
            raise SSL.WantReadError

        async def route(request):
            self.tcp_transport().protocol._layer._records.encrypt = refuse
            return await hello(request)

        await self.serve(route, secure=True)

        def client():
            with raw_tls(self.address) as (secure, _):
                secure.sendall(request_head("GET"))
                return read_to_end(secure)

        assert await self.in_thread(client) == (b"", False)
        await self.settled()
        assert self.faults() == []

    async def test_unfinished_handshake_times_out(self):
        self.patch(tls_negotiator, "HANDSHAKE_TIMEOUT_SECONDS", 0.05)
        await self.serve(hello, secure=True)

        def client(wire):
            wire.send(b"\x16\x03\x01")
            return wire.ends()

        assert await self.talk(client)

    async def test_client_that_never_closes_is_dropped(self):
        await self.serve(hello, SWIFT, secure=True)
        with contextlib.ExitStack() as stack:

            def client():
                secure, _ = stack.enter_context(raw_tls(self.address))
                secure.sendall(request_head("GET", "Connection: close"))
                return read_to_end(secure)[1]

            assert await self.in_thread(client)
            await self.settled()

    async def test_slow_route_stops_the_upload(self):
        released, bodies = Deferred(), []

        async def slow(request):
            bodies.append(request.body)
            await released
            return Response(body=b"%d" % len(await request.body.read(64 * MIB)))

        await self.serve(slow, secure=True)

        def client(wire):
            wire.send(request_head("PUT", f"Content-Length: {32 * MIB}") + bytes(32 * MIB))
            return wire.read_answer().body

        response = self.talk(client, tls=self.trust())
        while not bodies or self.tcp_transport() in self.reactor.getReaders():
            await self.moment()
        assert bodies[0].bytes_received < 4 * MIB
        released.callback(None)
        assert await response == b"%d" % (32 * MIB)

    async def test_stalled_client_stops_the_download(self):
        async def large(request):
            return Response(body=FileReader(bytes(32 * MIB)).whole())

        await self.serve(large, secure=True)
        with await self.in_thread(lambda: Wire(self.address, tls=self.trust(), receive_buffer_bytes=4096)) as wire:
            wire.send(request_head("GET"))
            while not self.tcp_transport().producerPaused:
                await self.moment()
            assert buffered_bytes(self.tcp_transport()) < MIB

    def tcp_transport(self):
        (connection,) = self.site._open
        return connection.transport
