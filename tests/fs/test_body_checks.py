"""The digests of an S3 request are computed once and verified, wherever its body is stored."""

import hashlib
from unittest import mock

from callfs.errors import ContentMoved, PeerUnavailable
from callfs.fs.write.spec import Coding, Source, WriteSpec
from callfs.metadata.system_attributes import ETAG
from callfs.storage.settings import ErasureSettings
from callfs.web.s3.content import DeclaredDigests
from callfs.web.s3.errors import S3Error
from tests.acceptance.s3_api.test_objects import checksum
from tests.contract.backends import MIB, content
from tests.fs.test_encrypted_uploads import EncryptedCase
from tests.support.engine import ALICE, MAX_SIZE, NODE, chunks
from tests.support.nodes import SECOND, NodesCase

DATA = content(2 * MIB + 1)
HEADERS = {"content-md5": "md5", "x-amz-checksum-crc32": "crc32"}


async def check_writes(case, data=DATA, before_each=lambda: None, may_collect=False, **options):
    """Write with each wrong digest and then with the right ones, and return the stored blob."""

    def write(headers):
        before_each()
        digests = DeclaredDigests(headers, mock.Mock())
        body = chunks(*(data[start : start + 300_000] for start in range(0, len(data), 300_000)))
        source = Source(body, MAX_SIZE, len(data), digests.attributes, may_collect, check=digests)
        return case.filesystem.session(ALICE).write("/f", WriteSpec(**options), source)

    right = {name: checksum(algorithm, data) for name, algorithm in HEADERS.items()}
    for name, algorithm in HEADERS.items():
        refusal = await case.refused(S3Error, write(right | {name: checksum(algorithm, b"other")}))
        assert "does not match" in str(refusal)
        assert len(await case.store.get_chain("/f")) == 1
        await case.nothing_left()
    inode = (await write(right)).inode
    assert inode.headers[ETAG] == hashlib.md5(data).hexdigest()
    assert await case.content("/f") == data
    return inode.blob


class TestPlacements(NodesCase):
    options = {"erasure": ErasureSettings(enabled=True), "inline_max_size": 100}

    async def test_one_copy(self):
        await check_writes(self)

    async def test_inline(self):
        await check_writes(self, DATA[:100])
        assert await self.blob_ids() == []

    async def test_collected(self):
        await check_writes(self, DATA[:1000], may_collect=True)

    async def test_shards(self):
        assert (await check_writes(self, coding=Coding(data_shards=2, parity_shards=1))).shards

    async def test_bucket(self):
        await check_writes(self, backend="s3")
        assert len(await self.s3.list_blobs()) == 1

    async def test_replicas(self):
        await self.set_policy(survive=1)
        assert len((await check_writes(self)).copies()) == 2

    async def test_only_on_another_node(self):
        await check_writes(self, before_each=lambda: self.disks[NODE].steps.fail("stage", PeerUnavailable("gone")))
        assert NODE not in await self.layout_of("/f")

    async def test_a_copy_that_fails_halfway(self):
        await self.set_policy(survive=1)
        steps = self.disks[NODE].steps
        await check_writes(self, before_each=lambda: steps.fail("write", None, PeerUnavailable("gone")))
        assert await self.layout_of("/f") == {SECOND: 1, "node-3": 1}

    async def test_stored_again(self):
        for data in (DATA, DATA[:100]):
            await check_writes(self, data, lambda: self.store.steps.fail("PutFile", ContentMoved("changed")))
            await self.filesystem.session(ALICE).remove("/f")


class TestDisk(EncryptedCase):
    async def test_encrypted(self):
        await check_writes(self)

    async def test_plain(self):
        await self.use_key(0)
        await check_writes(self)

    async def test_written_by_the_commit(self):
        await self.use_key(0)
        await check_writes(self, DATA[:MIB])
