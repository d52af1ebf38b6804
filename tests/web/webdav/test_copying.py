"""A COPY of a tree is complete or fails, and is as private as its source."""

from callfs.fs import listing
from callfs.fs.types import MoveRequest
from callfs.model import Level
from tests.support.engine import ALICE, BOB, started
from tests.web.webdav.case import WebdavCase


class TestCopying(WebdavCase):
    async def test_unreadable_entry(self) -> None:
        """An unreadable directory or file, at any depth, fails the copy and leaves nothing behind."""
        for number, private in enumerate(("a/b/c", "a/b/c/f", "z")):
            await self.filesystem.session(ALICE).create_directory(f"/{number}")
            await self.put(f"/{number}/a/b/c/f", principal=BOB)
            await self.put(f"/{number}/z", principal=BOB)
            await self.patch(f"/{number}/{private}", {"mode": "0700"}, principal=BOB)
            before = await self.tree()
            assert await self.status("COPY", f"/{number}", to="/copy") == 403
            assert await self.tree() == before

    async def test_several_pages(self) -> None:
        """Entries beyond the first page of the listing are copied."""
        self.addCleanup(setattr, listing, "PAGE_ENTRIES", listing.PAGE_ENTRIES)
        listing.PAGE_ENTRIES = 2
        for name in ("a", "b/1", "b/2", "b/3", "b c", "d"):
            await self.put(f"/from/{name}", name.encode())
        assert await self.status("COPY", "/from", to="/to") == 201
        assert await self.tree("/to") == [path.replace("/from", "/to") for path in await self.tree("/from")]
        assert await self.content("/to/d") == b"d"

    async def test_paths_that_are_too_long(self) -> None:
        """A tree that is too deep to walk is neither copied nor listed in part."""
        deep = "/".join(["x" * 250] * 12)
        await self.put(f"/inner/{deep}/f")
        await self.filesystem.session(ALICE).create_directory(f"/outer/{deep}")
        await self.filesystem.session(ALICE).move(MoveRequest(source="/inner", destination=f"/outer/{deep}/inner"))
        assert await self.status("COPY", "/outer", to="/copy") == 400
        assert await self.store.inner.get("/copy") is None
        assert b"propfind-finite-depth" in (await self.dav("PROPFIND", "/outer", depth="infinity")).body

    async def test_a_source_that_becomes_private(self):
        for name in "az":
            await self.put(f"/from/d/{name}")
        self.store.steps.hold("CreateFile")
        arrival, copy = self.store.steps.arrival("CreateFile"), started(self.status("COPY", "/from/d", to="/d"))
        await arrival
        await self.patch("/from", {"mode": "0700"})
        self.store.steps.release("CreateFile")
        assert await copy == 201
        assert await self.status("GET", "/d/z", by=BOB) in (403, 404)

    async def test_out_of_a_private_directory(self) -> None:
        """Others cannot read the copy of a file or directory that only an ancestor protected."""
        await self.put("/private/d/f")
        await self.patch("/private", {"mode": "0700"})
        await self.put("/existing")
        for source, copy, file in (
            ("/private/d", "/d", "/d/f"),
            ("/private/d/f", "/f", "/f"),
            ("/private/d/f", "/existing", "/existing"),
        ):
            assert await self.status("COPY", source, to=copy) in (201, 204)
            assert await self.status("GET", file) == 200
            assert await self.status("GET", file, by=BOB) in (403, 404)
        await self.dav("COPY", "/private/d", to="/private/e")
        assert (await self.inode("/private/e")).mode == 0o755

    async def test_an_append_key_leaves_no_temporary_directory(self):
        await self.put("/from/f")
        before = await self.tree()
        assert await self.status("COPY", "/from", to="/copy", by=ALICE.with_key(None, Level.APPEND)) == 403
        assert await self.tree() == before

    async def test_a_directory_that_only_leads_to_a_share(self):
        await self.put("/from/shared/f")
        await self.patch("/from", {"mode": "0700"})
        await self.filesystem.grants.change(ALICE, "/from/shared", {"user:bob": Level.READ})
        assert await self.status("COPY", "/from", to="/copy", by=BOB) == 403

    async def test_paths_that_are_too_long_only_in_the_source(self):
        deep = "/".join(["x" * 250] * 12)
        await self.put(f"/inner/{deep}/f")
        request = MoveRequest(source="/inner", destination=f"/{deep}/inner", create_parents=True)
        await self.filesystem.session(ALICE).move(request)
        assert await self.status("COPY", request.destination, to="/copy") == 400
        assert await self.store.get("/copy") is None
