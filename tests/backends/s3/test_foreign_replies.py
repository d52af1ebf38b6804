"""Replies that look like S3's, and come from a proxy in front of it."""

from typing import Any

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BlobMissing
from callfs.backends.s3.settings import S3Keys
from callfs.errors import PeerUnavailable, S3Unusable
from tests.backends.s3.support import FaultyServer, HastyClock, names_nothing
from tests.contract.backends import MIB, content, get, listed, new_id, put
from tests.support.faulty_s3 import changed, page, reply

ALWAYS = 1_000_000
PAGES = {
    "404 in plain text": reply(404, body=b"404 page not found\n", Content_Type="text/plain; charset=utf-8"),
    "404 without a body": reply(404),
    "404 as a page": page(404, "Nothing here"),
    "200 as a page": page(200),
}


class ProxyTests(FaultyServer, TestCase):
    """Only S3 itself says that an object isn't there, or is stored."""

    async def start(self) -> Any:
        """A server, and a backend on it."""
        await self.begin()
        return self.backend({"random": lambda: 1.0, "clock": HastyClock()})

    async def test_never_missing(self) -> None:
        """While a proxy answers, a blob can't be read; it isn't missing, nor as long as the page."""
        backend = await self.start()
        blob_id = await put(backend, b"data")
        for name, act in PAGES.items():
            self.faulty.on(".", act, times=ALWAYS)
            for ask in (backend.open, backend.stat):
                error = await self.assertFailure(ask(blob_id), PeerUnavailable)  # type: ignore[func-returns-value]
                assert "is temporarily unreadable" in str(error), name
            self.faulty.forget_rules()
            assert await get(backend, blob_id) == b"data"

    async def test_a_small_object_that_ends_with_its_connection(self) -> None:
        """It is complete only if it fills its range."""

        def closing_after(body: bytes) -> Any:
            def act(near: Any, _seen: Any) -> None:
                near.send(b"HTTP/1.1 206 Partial Content\r\nContent-Range: bytes 0-3/4\r\n\r\n" + body)
                near.end()

            return act

        backend = await self.start()
        for read in (backend.read_witness, lambda: backend.read_sidecar(new_id())):
            self.faulty.on("GET", closing_after(b"data"))
            assert await read() == b"data"
            self.faulty.on("GET", closing_after(b"dat"))
            with pytest.raises(PeerUnavailable):
                await read()

    async def test_a_passing_page(self) -> None:
        """A page that is gone at the next attempt costs nothing, whatever was asked for."""
        backend = await self.start()
        for name, act in PAGES.items():
            self.faulty.on(".", act, times=2)
            blob_id = await put(backend, name.encode())
            self.faulty.on("GET", act, times=2)
            assert await get(backend, blob_id) == name.encode()
            self.faulty.on("HEAD", act)
            assert (await backend.stat(blob_id)).size == len(name)
            self.faulty.on("GET .*list-type", act)
            assert await listed(backend) == [blob_id]
            self.faulty.on("DELETE", act)
            await backend.delete(blob_id)
            assert self.server.keys(self.prefix) == []

    async def test_in_the_middle(self) -> None:
        """Pages in the middle of an upload in parts, of a download and of a copy cost nothing either."""
        backend = await self.start()
        data = content(17 * MIB)
        for act in PAGES.values():
            for request in ("POST .*uploads", "PUT .*partNumber=2", "POST .*uploadId"):
                self.faulty.on(request, act)
            blob_id, copy = await put(backend, data), new_id()
            reader = await backend.open(blob_id)
            assert await reader.read(0, MIB) == data[:MIB]
            self.faulty.on("GET", act, times=2)
            assert await reader.read(MIB, 16 * MIB) == data[MIB:]
            reader.close()
            self.faulty.on("PUT", act)
            assert (await backend.copy(blob_id, copy)).size == len(data)

    async def test_missing(self) -> None:
        """What HEAD doesn't find is missing when the list of that very key doesn't have it."""
        backend = await self.start()
        blob_id = new_id()
        await self.assertFailure(backend.stat(blob_id), BlobMissing)
        key = S3Keys(self.prefix).blob(blob_id)
        self.server.client().put_object(Bucket=self.server.bucket, Key=f"{key}-longer", Body=b"x")
        await self.assertFailure(backend.stat(blob_id), BlobMissing)
        self.server.client().put_object(Bucket=self.server.bucket, Key=key, Body=b"data")
        self.faulty.on("HEAD", reply(404))
        assert (await backend.stat(blob_id)).size == 4

    async def test_other_content_types(self) -> None:
        """A blob that was brought back from a backup, and is now called a page, is still read."""
        backend = await self.start()
        blob_id = new_id()
        self.server.client().put_object(
            Bucket=self.server.bucket, Key=S3Keys(self.prefix).blob(blob_id), Body=b"<p>", ContentType="text/html"
        )
        self.faulty.on("(GET|HEAD)", changed(lambda data: data.replace(b"x-amz", b"x-other")), times=ALWAYS)
        assert await get(backend, blob_id) == b"<p>"
        assert (await backend.stat(blob_id)).size == 3

    async def test_at_the_start(self) -> None:
        """A node waits while a proxy answers, and says so; the mark of a store isn't called damaged."""
        backend = await self.start()
        await backend.verify_or_claim("a" * 32, True, names_nothing)
        for request in (".", "GET .*callfs-store"):
            self.faulty.on(request, page(200), times=ALWAYS)
            error = await self.assertFailure(
                backend.verify_or_claim("a" * 32, True, names_nothing), PeerUnavailable
            )  # type: ignore[func-returns-value]
            assert "Something other than S3 is responding at this endpoint" in str(error)
            assert request != "." or "We'll be back soon." in str(error)
            self.faulty.forget_rules()

    async def test_http_to_a_tls_port(self) -> None:
        """What isn't S3 and won't pass is refused at the start, in the server's words."""
        backend = await self.start()
        self.faulty.on(".", reply(400, body=b"Client sent an HTTP request to an HTTPS server.\n"), times=ALWAYS)
        error = await self.assertFailure(backend.verify_or_claim("a" * 32, True, names_nothing), S3Unusable)  # type: ignore[func-returns-value]
        assert "http or https" in str(error)
        assert "sent an HTTP request to an HTTPS server" in str(error)
