"""A resumable upload is placed by its true size, like a PUT."""

import os

from msgspec.structs import replace

from callfs.backends.localfs.partial_uploads import LocalPartialUpload
from callfs.fs.uploads.plan import Part, UploadPlan
from callfs.model import ErasurePlacement, InlinePlacement, LocalPlacement
from callfs.storage.settings import EngineSettings, ErasureSettings
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.support.engine import ALICE, NODE, EngineCase
from tests.support.routes import MemoryBody

LARGE = 5 * 1024 * 1024


class TestUploadPlacement(EngineCase):
    async def make_backend(self):
        (self.folder / "root").mkdir()
        self.local = make_local(self, self.folder / "root", self.now)
        return self.local

    async def upload_in_every_way(self, size, **settings):
        """Upload with a declared length, with a deferred length and in parts. Return the types of placement."""
        self.filesystem = self.make_filesystem(
            upload_store=self.local.partial_uploads,
            metrics=Metrics(),
            settings=EngineSettings(instance_id=NODE, **settings),
        )
        uploads, data = self.filesystem.uploads, os.urandom(size)

        def plan(path):
            return UploadPlan(user=ALICE.user, length=size, path=path, content_id=os.urandom(16).hex())

        async def send(plan, content, length=None):
            upload = await uploads.create(ALICE, plan)
            await uploads.receive(ALICE, upload.id, 0, MemoryBody(content), length=length)
            return Part(upload.id, len(content))

        paths = [f"/{way}-{size}" for way in ("declared", "deferred", "parts")]
        await send(plan(paths[0]), data)
        await send(replace(plan(paths[1]), length=10 * LARGE, deferred=True), data, size)
        parts = [await send(replace(plan(""), length=len(part)), part) for part in (data[:3], data[3:])]
        await uploads.concatenate(ALICE, plan(paths[2]), parts)
        for path in paths:
            assert await self.content(path) == data
        return {type((await self.store.get(path)).blob.placement) for path in paths}

    async def test_the_size_selects_the_placement(self):
        erasure = ErasureSettings(enabled=True, automatic=True, min_file_size=100)
        for size, expected in ((50, InlinePlacement), (99, LocalPlacement), (100, ErasurePlacement)):
            assert await self.upload_in_every_way(size, erasure=erasure, inline_max_size=50) == {expected}

    async def test_a_large_upload_is_not_read_into_memory(self):
        read, lengths = LocalPartialUpload.read, []

        def recording(content, offset, length):
            lengths.append(length)
            return read(content, offset, length)

        self.patch(LocalPartialUpload, "read", recording)
        assert await self.upload_in_every_way(LARGE, inline_max_size=4096) == {LocalPlacement}
        assert 0 < max(lengths) < LARGE / 2
