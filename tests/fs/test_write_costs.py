"""The work of a replicated write, with real disks and real requests between the nodes."""

import hashlib

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.whole_blobs import store_in_steps
from callfs.errors import InsufficientStorage
from callfs.fs.write.spec import MAX_COLLECTED_BYTES, ExpectedDigest
from callfs.ids import with_key_number
from callfs.runtime.threads import SynchronousRunner
from tests.backends.peer.support import Holder, make_peers
from tests.backends.support import make_local
from tests.contract.backends import content, new_id
from tests.support.encryption import confirmed_keyring
from tests.support.engine import ALICE, as_write, upload
from tests.support.hash_counts import counting_sha256
from tests.support.nodes import SECOND, THIRD, NodesCase


class TestHashing(NodesCase):
    is_new_store = True

    async def make_backend(self):
        return make_local(self)

    async def setUp(self):
        await super().setUp()
        urls = {name: Holder(self, self.disks[name], instance_id=name).url for name in (SECOND, THIRD)}
        self.session = self.make_filesystem(peers=make_peers(self, urls)).session(ALICE)

    async def check_hashes(self, nodes):
        for size in (5000, MAX_COLLECTED_BYTES, 1_500_000):
            data = content(size)
            # A signed S3 request declares its payload hash in this way.
            options = {"digests": (ExpectedDigest("sha256", hashlib.sha256(data).digest()),), "max_size": size}
            for write in (
                as_write(data, **options),
                upload(data, **options),
                upload(data, declared_size=size, may_collect=True, **options),
            ):
                with counting_sha256() as count:
                    await self.session.write(f"/{size}", *write)
                assert count.bytes == nodes * size
                assert await self.content(f"/{size}") == data

    async def test_each_node_hashes_once(self):
        await self.check_hashes(nodes=2)

    async def test_also_if_the_writer_keeps_no_copy(self):
        self.backend.steps.fail("stage", *[InsufficientStorage("full")] * 9)
        await self.check_hashes(nodes=3)

    async def test_an_encrypted_copy_uses_the_shared_digest(self):
        backend = encrypted_backend(make_local(self), confirmed_keyring(), SynchronousRunner())
        data = content(100_000)
        shared = hashlib.sha256(data).digest
        with counting_sha256() as count:
            await backend.store(with_key_number(new_id(), 1), data, shared)
            await store_in_steps(backend, with_key_number(new_id(), 1), data, shared)
        assert count.bytes == 0
