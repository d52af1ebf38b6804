"""Reads return intact content or fail, whichever copies are damaged and whether or not they have sidecars."""

import hashlib
import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
from twisted.logger import capturedLogs

from callfs.backends.interfaces import IBlobReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import ContentLost, PeerUnavailable
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, S3Placement
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.content import verified
from callfs.storage.content.copy_blob import copy_blob
from callfs.storage.content.read import AllCopiesMissing, open_blob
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
    async def store_old(self, count: int = 1, is_large: bool = True) -> list[Path]:
        """Store copies as earlier versions did."""
        if is_large:
            self.patch(verified, "MAX_BUILD_ON_READ_BYTES", CHUNK_BYTES)
        paths = await self.store_copies(count=count)
        for path in paths:
            sidecar_path(path).unlink()
        return paths

    async def test_built_once_before_the_first_byte(self) -> None:
        (path,) = await self.store_old(is_large=False)
        for opening in [started(self.open()) for _ in range(3)]:
            await opening
        assert sidecar_path(path).exists()
        assert self.places[0].steps.passed["read"] == 2

    async def test_not_built_from_damaged_content(self) -> None:
        (path,) = await self.store_old(is_large=False)
        flip(path, len(DATA) - 1)
        await self.refused(AllCopiesMissing, self.open())
        assert not sidecar_path(path).exists()

    async def test_full_download_adds_it(self) -> None:
        (path,) = await self.store_old()
        assert await self.download() == DATA
        await settled(sidecar_path(path).exists)

    async def test_full_download_withholds_its_end(self) -> None:
        (path,) = await self.store_old()
        flip(path, 0)
        await self.refused(ContentLost, self.download())
        assert len(self.received) < len(DATA)
        assert not sidecar_path(path).exists()

    async def test_full_download_does_not_end_from_another_copy(self) -> None:
        first, _ = await self.store_old(count=2)
        flip(first, 0)
        await self.refused(PeerUnavailable, self.download())

    async def test_full_download_does_not_use_sendfile(self) -> None:
        await self.store_old()
        reader = await self.open()
        await reader.prepare(0, len(DATA))
        assert reader.fileno() is None

    async def test_download_that_continues_from_such_a_copy(self) -> None:
        """The data that the caller obtained through zero-copy I/O is hashed afterwards."""
        (path,) = await self.store_old()
        flip(path, len(DATA) - 1)
        reader = await self.open()
        await reader.prepare(0, len(DATA))
        await self.refused(ContentLost, reader.read(3 * CHUNK_BYTES, len(DATA)))

    async def test_sidecar_of_another_copy_is_used(self) -> None:
        for path in await self.store_copies():
            flip(path, CHUNK_BYTES)
        sidecar_path(path).unlink()
        await self.refused(ContentLost, (await self.open()).read(CHUNK_BYTES, 10))

    async def test_range_is_refused_only_if_strict(self) -> None:
        await self.store_old()
        assert await (await self.open()).read(5, 5) == DATA[5:10]
        await self.refused(PeerUnavailable, (await self.open(strict_integrity=True)).read(0, 5))
        assert await self.download(strict_integrity=True) == DATA

    async def test_strict_does_not_block_a_repair(self):
        await self.store_old()
        context = self.context_for(strict_integrity=True)
        copied = await copy_blob(context, "/f", self.blob, self.on(NODE))
        assert copied.blob.sha256 == self.blob.sha256

    async def test_cached_ranges_that_add_up_to_a_bad_file_do_not_mark_the_bucket(self):
        """The second backend stands for the cache here."""
        _, cached = await self.store_old(count=2)
        flip(cached, 0)
        cache = SimpleNamespace(blobs=self.places[1], stored=Mock())
        context = replace(self.context_for(), read_cache=cache).through_cache
        reader = await open_blob(context, "/f", self.copies[1], ())
        self.addCleanup(reader.close)
        await reader.read(0, CHUNK_BYTES)
        with capturedLogs() as events:
            error = await self.refused(PeerUnavailable, reader.read(CHUNK_BYTES, len(DATA)))
        assert (type(error), events) == (PeerUnavailable, [])
        cache.stored.discard.assert_called_once_with([self.copies[1].id])

    async def test_marked_copy_serves_no_range(self) -> None:
        """Otherwise a client could resume an aborted download and complete the damaged file."""
        await self.store_old()
        await self.refused(ContentLost, (await self.open(self.blob.ids())).read(len(DATA) - 5, 5))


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
