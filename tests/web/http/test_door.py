"""Connections to a port with TLS, until it is clear what they speak; HTTP/1 inside TLS."""

from __future__ import annotations

import ssl
import time

from callfs.web.http.context import SiteSettings
from callfs.web.messages import BlobBody, Request, Response
from tests.support.http import Answer, Wire
from tests.support.site import KEY, SWIFT, FileReader, SiteCase, echo, hello, open_connections

MIB = 1024 * 1024


class DoorTests(SiteCase):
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
