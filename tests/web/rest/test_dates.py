"""Date preconditions refer to the last change of the content, whatever the mtime is set to."""

from tests.support.routes import file_target
from tests.web.webdav.case import WebdavCase

LATER = "Fri, 01 Jan 2100 00:00:00 GMT"


class TestDates(WebdavCase):
    async def write(self, path: str, mtime: int | None = None) -> str:
        """Write a file a little later, and return its Last-Modified."""
        await self.advance(10)
        answer = await self.dav("PUT", path, b"content", x_oc_mtime="" if mtime is None else str(mtime))
        return answer.headers["Last-Modified"]

    async def check_modified(self, date: str) -> None:
        etag = (await self.inode("/f")).etag
        assert (await self.get("/f", if_modified_since=date)).status == 200
        assert (await self.get("/f", range="bytes=1-", if_range=date)).status == 200
        condition = {"If-Unmodified-Since": date, "Destination": "/dav/g"}
        for method in ("GET", "PUT", "DELETE"):
            assert (await self.send(method, file_target("/f"), headers=condition)).status == 412
        assert (await self.patch("/f", {"name": "g"}, headers=condition)).status == 412
        for method in ("GET", "PUT", "DELETE", "MOVE", "COPY"):
            assert (await self.send(method, "/dav/f", headers=condition)).status == 412
        assert (await self.inode("/f")).etag == etag

    async def test_backdated(self) -> None:
        """New content counts as modified even with an older mtime."""
        for old, new in ((None, 1000), (2000, 1000)):
            date = await self.write("/f", old)
            await self.write("/f", new)
            await self.check_modified(date)
        assert (await self.upload("/f", if_unmodified_since=LATER)).status == 200

    async def test_same_mtime(self):
        """Caches get the new content, and a writer can still use the date that it has just read."""
        await self.write("/f", 1000)
        date = await self.write("/f", 1000)
        assert (await self.get("/f", if_modified_since=date)).status == 200
        assert (await self.get("/f", range="bytes=1-", if_range=date)).status == 200
        assert (await self.get("/f", if_unmodified_since=date)).status == 200
        assert (await self.upload("/f", if_unmodified_since=date)).status == 200

    async def test_older_file_moved_over(self) -> None:
        """So does an older file that is moved to the path."""
        await self.write("/older")
        date = await self.write("/f")
        await self.advance(10)
        await self.patch("/older", {"name": "f", "overwrite": True})
        await self.check_modified(date)

    async def test_unchanged_content(self) -> None:
        """A file's own Last-Modified stays valid after a change of attributes."""
        for mtime in (1000, None):
            date = await self.write("/f", mtime)
            await self.advance(10)
            await self.patch("/f", {"mode": "0600"})
            assert (await self.get("/f", if_modified_since=date)).status == 304
            assert (await self.get("/f", range="bytes=1-", if_range=date)).status == 206
            assert (await self.upload("/f", if_unmodified_since=date)).status == 200

    async def test_revalidation(self) -> None:
        """Caches must revalidate a file that has no Cache-Control of its own."""
        date = await self.write("/f", 1000)
        for answer in (
            await self.get("/f"),
            await self.get("/f", if_modified_since=date),
            await self.dav("HEAD", "/f"),
        ):
            assert answer.headers["Cache-Control"] == "no-cache"
