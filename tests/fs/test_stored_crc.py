"""Reads of small files are verified by a stored CRC, and by the SHA-256 whenever that CRC is in doubt."""

import zlib
from unittest import mock

from msgspec.structs import replace

from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import ContentLost
from callfs.fs.read import open_with_retry
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.system_attributes import CRC
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.content.stored_crc import crc_of
from callfs.storage.content.verified import check_small_blobs
from callfs.storage.marks import mark
from tests.contract.backends import content
from tests.support.engine import NODE, read_all
from tests.support.hash_counts import counting_sha256
from tests.support.nodes import NODES, NodesCase

DATA = content(20_000)
OTHER = DATA[::-1]


def with_fixed_crc(data):
    """Append four bytes that give any content the same CRC-32."""
    return data + zlib.crc32(data).to_bytes(4, "little")


class CrcCase(NodesCase):
    async def hashed_by_read(self, data=DATA, node=NODE):
        with counting_sha256() as count:
            assert await self.read_at(node, "/f") == data
        return count.bytes

    async def read_with(self, crc):
        async def find():
            return StoredFile(replace(await self.store.get("/f"), headers={CRC: crc}))

        return await read_all(await open_with_retry(self.context_of(), find))


class TestBlobs(CrcCase):
    async def test_no_node_hashes_a_read(self):
        for size in (4097, CHUNK_BYTES, CHUNK_BYTES + 1):
            await self.put("/f", content(size))
            assert await self.hashed_by_read(content(size)) == 0
        await self.set_policy(survive=1)
        await self.put("/f", DATA)
        assert [await self.hashed_by_read(node=node) for node in NODES] == [0, 0, 0]

    async def test_a_read_from_the_bucket_is_not_hashed(self):
        await self.put("/f", DATA, backend="s3")
        assert await self.hashed_by_read() == 0

    async def test_damage_is_found(self):
        await self.put("/f", DATA)
        await self.damage(self.backend, (await self.blob_of("/f")).id, OTHER)
        await self.refused(ContentLost, self.content("/f"))

    async def test_the_crc_of_other_content_neither_condemns_nor_confirms(self):
        stale = crc_of((await self.put("/f", OTHER)).inode)
        await self.put("/f", DATA)
        assert await self.read_with(stale) == await self.read_with("malformed") == DATA
        await self.damage(self.backend, (await self.blob_of("/f")).id, OTHER)
        await self.refused(ContentLost, self.read_with(stale))

    async def test_damage_that_keeps_the_crc_is_found_by_a_scrub_and_then_not_served(self):
        inode = (await self.put("/f", with_fixed_crc(DATA))).inode
        await self.damage(self.backend, inode.blob.id, with_fixed_crc(OTHER))
        assert await check_small_blobs(self.backend, SynchronousRunner(), [inode.blob]) == ([], [inode.blob])
        await mark(self.context_of(), inode, [inode.blob.id])
        await self.refused(ContentLost, self.content("/f"))

    async def test_content_without_a_crc_does_not_inherit_one(self):
        await self.put("/f", OTHER)
        with mock.patch("callfs.fs.write.pipeline.needs_crc", return_value=False):
            assert crc_of((await self.put("/f", DATA)).inode) is None
        assert await self.hashed_by_read() == len(DATA)


class TestInline(CrcCase):
    options = {"inline_max_size": 65536}

    async def test_only_the_smallest_content_is_hashed(self):
        for size, hashed in ((4096, 4096), (4097, 0)):
            await self.put("/f", DATA[:size])
            assert await self.hashed_by_read(DATA[:size]) == hashed
