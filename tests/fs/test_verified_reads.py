"""Reads return intact content or fail, whichever copies are damaged and whether or not they have sidecars."""

import hashlib
import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
from twisted.internet.defer import succeed
from twisted.logger import capturedLogs

from callfs.backends.interfaces import BeingVerified, IBlobReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import ContentLost, PeerUnavailable
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, S3Placement
from callfs.runtime.threads import SynchronousRunner
from callfs.storage import sidecar_builds
from callfs.storage.content.copy_blob import copy_blob
from callfs.storage.content.read import AllCopiesMissing, Unreadable, Unverified, open_blob
from callfs.storage.content.verified import verify_blob
from tests.backends.support import make_local, new_folder
from tests.contract.backends import content, put
from tests.support import unguarded
from tests.support.damage import blob_path, flip, sidecar_path
from tests.support.engine import NODE, SteppedBackend, settled, started
from tests.support.nodes import NodesCase

DATA = content(4 * CHUNK_BYTES + 10)


class CopiesCase(NodesCase):
    """A blob with one copy on this node's disk and one in a second backend, which stands for S3."""

    async def setUp(self) -> None:
        await super().setUp()
        self.roots = [new_folder(self), new_folder(self)]
        self.places = [SteppedBackend(self.clock.watch(make_local(self, root))) for root in self.roots]

    async def store_copies(self, data: bytes = DATA, count: int = 2) -> list[Path]:
        placements = (self.on(NODE), S3Placement())[:count]
        self.copies = [
            BlobRef(await put(place, data), len(data), hashlib.sha256(data).digest(), placement)
            for place, placement in zip(self.places, placements, strict=False)
        ]
        self.blob = msgspec.structs.replace(self.copies[0], replicas=tuple(self.copies[1:]))
        return [blob_path(root, copy.id) for root, copy in zip(self.roots, self.copies, strict=False)]

    def context_for(self, **settings):
        backends = dict(zip(("localfs", "s3"), self.places, strict=True))
        parts = self.parts_of(NODE) | {"backends": backends, "settings": self.settings(NODE, **settings)}
        return unguarded.storage_context(**parts, metrics=self.metrics)

    async def open(self, marked: tuple[str, ...] = (), **settings: bool) -> IBlobReader:
        reader = await open_blob(self.context_for(**settings), "/f", self.blob, marked)
        self.addCleanup(reader.close)
        return reader

    async def download(self, marked: tuple[str, ...] = (), **settings: bool) -> bytes:
        """Download the whole blob as a front end does. ``received`` holds the data that arrived."""
        self.received = b""
        reader = await self.open(marked, **settings)
        await reader.prepare(0, reader.size)
        while data := await reader.read(len(self.received), 100_000):
            self.received += data
        return self.received


class TestDamage(CopiesCase):
    async def test_single_chunk_is_read_from_the_intact_copy(self) -> None:
        first, second = await self.store_copies(b"content")
        flip(first, 3)
        assert await (await self.open()).read(0, 10) == b"content"
        flip(second, 6)
        await self.refused(AllCopiesMissing, self.open())

    async def test_each_chunk_comes_from_an_intact_copy(self) -> None:
        first, second = await self.store_copies()
        for chunk in range(5):
            flip((first, second)[chunk % 2], chunk * CHUNK_BYTES + 9)
        assert await self.download() == DATA
        assert await (await self.open()).read(1, len(DATA)) == DATA[1:]
        assert self.metrics.of["error", "engine", "blob_checksum_mismatch"] == 4

    async def test_whole_chunks_from_the_page_cache_are_verified(self) -> None:
        self.places[0] = self.places[0].inner  # The wrapper's readers do not expose the page cache.
        first, _ = await self.store_copies()
        flip(first, CHUNK_BYTES + 9)
        reader = await self.open()
        chunks = [await reader.read(start, CHUNK_BYTES) for start in range(0, len(DATA), CHUNK_BYTES)]
        assert b"".join(chunks) == DATA

    async def test_chunk_that_is_damaged_everywhere_is_lost(self) -> None:
        for path in await self.store_copies():
            flip(path, 2 * CHUNK_BYTES)
        await self.refused(ContentLost, self.download())
        assert DATA[: 2 * CHUNK_BYTES].startswith(self.received)
        assert await (await self.open()).read(3 * CHUNK_BYTES, 5) == DATA[3 * CHUNK_BYTES :][:5]

    async def test_missing_copy_counts_as_damaged(self) -> None:
        first, second = await self.store_copies()
        flip(first, CHUNK_BYTES)
        second.unlink()
        await self.refused(ContentLost, self.download())

    async def test_unavailable_copy_may_be_intact(self) -> None:
        first, _ = await self.store_copies()
        flip(first, 0)
        self.places[1].steps.fail("open", PeerUnavailable("S3 is down"))
        reader = await self.open()
        await self.refused(PeerUnavailable, reader.read(0, 10))
        assert await reader.read(0, 10) == DATA[:10]

    async def test_copy_truncated_while_open(self) -> None:
        first, _ = await self.store_copies()
        reader = await self.open(verify_reads=False)
        os.truncate(first, 5)
        assert await reader.read(0, 10) == DATA[:10]

    async def test_verification_can_be_turned_off(self) -> None:
        (path,) = await self.store_copies(count=1)
        flip(path, 0)
        assert await self.download(verify_reads=False) == path.read_bytes()


class TestMarks(CopiesCase):
    async def test_marked_copy_is_tried_last(self) -> None:
        await self.store_copies()
        assert await self.download((self.copies[0].id,)) == DATA
        assert self.places[0].steps.passed["open"] == 0

    async def test_only_ranges_work_if_every_copy_is_marked(self) -> None:
        await self.store_copies()
        await self.refused(ContentLost, self.download(self.blob.ids()))
        assert self.received == b""
        assert await (await self.open(self.blob.ids())).read(0, 10) == DATA[:10]


class TestReports(NodesCase):
    async def test_readers_mark_what_they_find(self) -> None:
        for path, replacement in (("/flipped", b"contenT"), ("/truncated", b"con"), ("/missing", None)):
            blob = (await self.put_at(NODE, path)).blob
            await self.backend.inner.delete(blob.id)
            if replacement is not None:
                await self.backend.inner.store(blob.id, replacement)
            await self.refused(ContentLost, self.read_at(NODE, path))
            await self.filesystem.wait_for_background_tasks()
            assert damaged_ids(await self.store.get(path)) == {blob.id}


class TestHedging(CopiesCase):
    async def test_disk_that_stalls_in_the_middle(self) -> None:
        await self.store_copies()
        reader = await self.open()
        await reader.read(0, 10)
        self.places[0].steps.hold("read")
        reading = reader.read(CHUNK_BYTES, 10)
        await self.advance(0.29)
        assert self.places[1].steps.passed["open"] == 0
        await self.advance(0.02)
        assert await reading == DATA[CHUNK_BYTES:][:10]
        assert await reader.read(3 * CHUNK_BYTES, 10) == DATA[3 * CHUNK_BYTES :][:10]

    async def test_slow_copy_still_serves_if_the_other_fails(self) -> None:
        _, second = await self.store_copies()
        second.unlink()
        reader = await self.open()
        self.places[0].steps.hold("read")
        reading = reader.read(0, 10)
        await self.advance(5)
        self.places[0].steps.release("read")
        assert await reading == DATA[:10]


class TestWithoutSidecar(CopiesCase):
    async def store_old(self, count: int = 1) -> list[Path]:
        """Store copies without sidecars. All readers then share one context, as in a process."""
        paths = await self.store_copies(count=count)
        for path in paths:
            sidecar_path(path).unlink()
        self.shared = self.context_for()
        self.context_for = lambda: self.shared
        return paths

    def forbid_sidecars(self) -> None:
        self.patch(SteppedBackend, "write_sidecar", lambda *_: succeed(None))

    async def test_built_once_before_the_first_byte(self) -> None:
        (path,) = await self.store_old()
        for opening in [started(self.open()) for _ in range(3)]:
            await opening
        assert sidecar_path(path).exists()
        assert self.places[0].steps.passed["read"] == 2
        assert await self.download() == DATA

    async def test_damage_anywhere_refuses_every_byte_and_is_found_once(self) -> None:
        (path,) = await self.store_old()
        flip(path, len(DATA) - 1)
        for _ in range(3):
            await self.refused(AllCopiesMissing, self.open())
        assert (sidecar_path(path).exists(), self.places[0].steps.passed["read"]) == (False, 2)

    async def test_a_blob_that_was_put_right_is_examined_again(self) -> None:
        (path,) = await self.store_old()
        flip(path, 0)
        await self.refused(AllCopiesMissing, self.open())
        path.write_bytes(DATA)
        await self.advance(3601)
        assert await self.download() == DATA

    async def test_the_bucket_is_verified_too(self) -> None:
        first, second = await self.store_old(count=2)
        flip(first, 0)
        assert await self.download() == DATA
        assert sidecar_path(second).exists()

    async def test_damage_in_the_bucket(self) -> None:
        first, second = await self.store_old(count=2)
        first.unlink()
        flip(second, len(DATA) - 1)
        await self.refused(AllCopiesMissing, self.open())

    async def test_a_long_wait_ends_with_its_reason_and_the_build_continues(self) -> None:
        (path,) = await self.store_old()
        self.places[0].steps.hold("read")
        opening = started(self.open())
        await self.advance(5)
        error = await self.refused(Unverified, opening)
        assert "0% done" in error.reason
        self.places[0].steps.release("read")
        await settled(sidecar_path(path).exists)
        await self.open()
        assert self.places[0].steps.passed["read"] == 2

    async def test_a_repair_waits_as_long_as_it_takes(self):
        await self.store_old()
        self.places[0].steps.hold("read")
        copying = started(copy_blob(self.shared, "/f", self.blob, self.on(NODE)))
        for _ in range(10):
            await self.advance(5)
        self.places[0].steps.release("read")
        assert (await copying).blob.sha256 == self.blob.sha256

    async def test_a_failed_read_is_not_damage(self) -> None:
        await self.store_old()
        self.places[0].steps.fail("read", PeerUnavailable("the disk is busy"))
        assert not isinstance(await self.refused(Unreadable, self.open()), AllCopiesMissing)
        assert await self.download() == DATA

    async def test_checksums_that_cannot_be_stored_are_kept_in_memory(self) -> None:
        (path,) = await self.store_old()
        self.forbid_sidecars()
        await self.open()
        flip(path, CHUNK_BYTES)
        reader = await self.open()
        assert self.places[0].steps.passed["read"] == 2
        await self.refused(ContentLost, reader.read(CHUNK_BYTES, 1))

    async def test_that_memory_is_limited(self) -> None:
        await self.store_old(count=2)
        self.forbid_sidecars()
        self.patch(sidecar_builds, "_MAX_RESULT_BYTES", 1)
        for copy in (self.copies[0], self.copies[0], self.copies[1], self.copies[0]):
            (await open_blob(self.shared, "/f", copy)).close()
        assert self.places[0].steps.passed["read"] == 4

    async def test_few_blobs_are_read_at_once(self) -> None:
        blobs = []
        for _ in range(5):
            sidecar_path((await self.store_copies(count=1))[0]).unlink()
            blobs.append(self.blob)
        context, steps = self.context_for(), self.places[0].steps
        self.patch(SteppedBackend, "read_sidecar", lambda *_: succeed(None))
        steps.hold("read")
        openings = [started(open_blob(context, "/f", blob)) for blob in blobs]
        await settled(lambda: steps.passed["open"] >= 5 + 2)
        await self.advance(1)
        assert steps.passed["open"] == 5 + 2
        steps.release("read")
        for opening in openings:
            (await opening).close()

    async def test_sidecar_of_another_copy_is_used(self) -> None:
        first, second = await self.store_copies()
        sidecar_path(second).unlink()
        for path, chunk in ((first, 1), (first, 2), (second, 2)):
            flip(path, chunk * CHUNK_BYTES)
        reader = await self.open()
        assert await reader.read(CHUNK_BYTES, 10) == DATA[CHUNK_BYTES:][:10]
        await self.refused(ContentLost, reader.read(2 * CHUNK_BYTES, 10))

    async def test_the_read_cache_is_no_source_of_checksums(self):
        """The first backend stands for the cache here, and has a bad response under the object's ID."""
        _, stored = await self.store_old(count=2)
        cached = blob_path(self.roots[0], self.copies[1].id)
        cached.parent.mkdir(exist_ok=True)
        cached.write_bytes(DATA)
        flip(cached, 0)
        cache = SimpleNamespace(blobs=self.places[0], stored=Mock())
        reader = await open_blob(replace(self.shared, read_cache=cache).through_cache, "/f", self.copies[1])
        self.addCleanup(reader.close)
        with capturedLogs() as events:
            assert await reader.read(0, len(DATA)) == DATA
        assert (events, sidecar_path(stored).exists()) == ([], True)

    async def test_a_client_is_told_why_it_must_retry(self) -> None:
        await self.put_at(NODE, "/file", DATA)
        self.patch(SteppedBackend, "read_sidecar", lambda *_: succeed(None))
        self.backend.steps.hold("read")
        reading = started(self.read_at(NODE, "/file"))
        await self.advance(5)
        error = await self.refused(BeingVerified, reading)
        assert ("is being verified" in error.message, error.details) == (True, {"being_verified": True})
        self.backend.steps.release("read")
        assert await self.read_at(NODE, "/file") == DATA


class TestVerifyBlob(CopiesCase):
    async def test_replaces_a_bad_sidecar_at_the_given_pace(self) -> None:
        (path,) = await self.store_copies(count=1)
        sidecar, paced = sidecar_path(path).read_bytes(), []

        async def pace(count: int) -> None:
            paced.append(count)

        flip(sidecar_path(path), 50)
        assert await verify_blob(self.places[0], SynchronousRunner(), self.blob, pace)
        assert (sidecar_path(path).read_bytes(), sum(paced)) == (sidecar, len(DATA))

    async def test_damaged_blob_keeps_its_sidecar(self) -> None:
        (path,) = await self.store_copies(count=1)
        sidecar = sidecar_path(path).read_bytes()
        flip(path, 50)
        assert not await verify_blob(self.places[0], SynchronousRunner(), self.blob)
        assert sidecar_path(path).read_bytes() == sidecar
