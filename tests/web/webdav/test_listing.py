"""Large folders, page by page."""

from collections.abc import AsyncGenerator
from typing import cast

from callfs.errors import MetadataUnavailable
from callfs.fs import listing as file_listing
from callfs.web.webdav import listing
from tests.support.engine import ALICE, EngineCase
from tests.support.routes import made_request


class TestPages(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.patch(file_listing, "PAGE_ENTRIES", 2)
        for name in "abcde":
            await self.put(f"/d/{name} 100%")

    async def pieces(self) -> AsyncGenerator[bytes]:
        """The answer of the folder, as it is sent."""
        folder = await self.filesystem.session(ALICE).stat("/d")
        request = made_request("PROPFIND", path="/d", headers={"depth": "1"})
        answer = await listing.propfind(self.filesystem, request, folder, self.now(), "")
        return cast(AsyncGenerator[bytes], answer.body)

    async def test_all(self) -> None:
        """Every entry comes once, in its order."""
        whole = b"".join([piece async for piece in await self.pieces()])
        places = [whole.index(b"<D:href>/dav/d/%c%%20100%%25</D:href>" % name) for name in b"abcde"]
        assert places == sorted(places)
        assert whole.count(b"<D:response>") == 6
        assert whole.endswith(b"</D:multistatus>")

    async def test_client_that_goes(self) -> None:
        """What is read ahead for a client is given up with it, whatever comes of it."""
        pieces = await self.pieces()
        self.store.steps.hold("list_children")
        assert await anext(pieces)
        arrival = self.store.steps.arrival("list_children")
        assert b"/dav/d/a" in await anext(pieces)
        await arrival
        await pieces.aclose()
        self.store.steps.release("list_children")

    async def test_store_that_fails(self) -> None:
        """A list that can't be gone on with has no end, so that no client takes it for whole."""
        pieces = await self.pieces()
        self.store.steps.fail("list_children", None, MetadataUnavailable("no answer"))
        found: list[bytes] = []

        async def read() -> None:
            async for piece in pieces:
                found.append(piece)

        await self.refused(MetadataUnavailable, read())
        assert b"".join(found).count(b"<D:response>") == 5
        assert not found[-1].endswith(b"</D:multistatus>")
