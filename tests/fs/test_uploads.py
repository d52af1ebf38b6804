"""Uploads that come in several requests, where something goes wrong or there is next to nothing to do."""

from __future__ import annotations

import os

import pytest

from callfs.backends.interfaces import IBlobBackend
from callfs.errors import InternalError
from callfs.fs.uploads.concatenation import Part, concatenate
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.ids import new_blob_id
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.support.engine import ALICE, EngineCase


def plan(length: int, path: str = "") -> UploadPlan:
    """What Alice says of an upload; without a path it is a part."""
    return UploadPlan(user=ALICE.user, length=length, path=path, content_id="c" * 22)


class TestUploads(EngineCase):
    async def make_backend(self) -> IBlobBackend:
        """A real disk."""
        self.root = self.folder / "root"
        self.root.mkdir()
        self.local = make_local(self, self.root, self.now)
        return self.local

    def make_uploads(self) -> UnfinishedUploads:
        """Those on this disk."""
        return self.make_filesystem(upload_store=self.local.partial_uploads, metrics=Metrics()).uploads

    def unfinished(self) -> set[str]:
        """The uploads that the disk has, by id."""
        return {path.name for path in (self.root / "uploads").iterdir() if path.suffix != ".log"} - {"results"}

    async def test_an_empty_part(self) -> None:
        """A part may have no bytes: clients divide small files, too."""
        uploads = self.make_uploads()
        part = await uploads.create(ALICE, plan(0))
        assert (part.offset, part.etag) == (0, None)
        joined = await concatenate(uploads, ALICE, plan(0, "/f"), [Part(part.id, 0)])
        assert joined.etag is not None
        assert await self.content("/f") == b""
        assert self.unfinished() == set()

    async def test_not_joined(self) -> None:
        """When the joined file can't be stored, its parts are left, and no second copy of their bytes."""
        uploads = self.make_uploads()
        part = await uploads.create(ALICE, plan(3))
        await uploads.write(part.id, b"abc")
        await uploads.progress(ALICE, part.id)

        def fail(point: str) -> None:
            """The store can't be reached."""
            if point == "write.before_command":
                raise InternalError("not now")

        self.at_point = fail
        with pytest.raises(InternalError):
            await concatenate(uploads, ALICE, plan(3, "/f"), [Part(part.id, 3)])
        assert self.unfinished() == {part.id}

    async def test_not_understood(self) -> None:
        """What another version may understand is kept as long as any other upload, and goes then."""
        ids = [new_blob_id(self.now(), os.urandom) for _ in range(2)]
        for upload_id in ids:
            await self.local.partial_uploads.create(upload_id, b"no plan", 10)
        os.utime(self.root / "uploads" / f"{ids[0]}.log", (0, 0))
        uploads = self.make_uploads()
        await uploads.start()
        await uploads.stop()
        assert self.unfinished() == {ids[1]}
        assert len(self.flushLoggedErrors()) == 2

    async def test_stored_once(self) -> None:
        """A finished upload whose answer was lost isn't stored again over what came after it."""
        uploads = self.make_uploads()
        begun = await uploads.create(ALICE, plan(3, "/f"))
        await uploads.write(begun.id, b"old")

        def fail(point: str) -> None:
            """The process is interrupted behind the command."""
            if point == "write.after_command":
                raise InternalError("not now")

        self.at_point = fail
        with pytest.raises(InternalError):
            await uploads.complete(ALICE, begun.id)
        self.at_point = lambda point: None
        assert await self.content("/f") == b"old"
        await self.put("/f", b"new")
        await uploads.progress(ALICE, begun.id)
        assert await self.content("/f") == b"new"
