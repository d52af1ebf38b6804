"""A node verifies the blobs that it sends to its peers, and the peers can tell damage from an outage."""

import hashlib
import os

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BlobDamaged, IBlobReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from callfs.storage.content import verified
from tests.backends.peer.support import THERE, Holder, Observed, make_peers
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, put
from tests.support.damage import blob_path, flip, sidecar_path

DATA = content(8 * MIB + 5)
DAMAGED = 6 * MIB


class VerifiedTests(TestCase):
    timeout = 20

    async def setUp(self) -> None:
        root = new_folder(self)
        backend = make_local(self, root)
        self.blob_id = await put(backend, DATA)
        self.path = blob_path(root, self.blob_id)
        self.holder = Holder(self, backend)
        self.observed = Observed()
        self.remote = await make_peers(self, {THERE: self.holder.url}, observer=self.observed).blobs(THERE)

    async def open(self, expect_verified: bool = True) -> IBlobReader:
        reader, is_verified = await self.remote.open_verified(
            self.blob_id, len(DATA), hashlib.sha256(DATA).digest()
        )
        self.addCleanup(reader.close)
        assert is_verified == expect_verified
        return reader

    async def test_damage_in_the_middle_of_a_response(self) -> None:
        """Every byte before and after the damaged chunk arrives, and the node is not taken for unavailable."""
        flip(self.path, DAMAGED + 7)
        reader = await self.open()
        for start in range(0, DAMAGED, 100_000):
            end = min(start + 100_000, DAMAGED)
            assert await reader.read(start, end - start) == DATA[start:end]
        with pytest.raises(BlobDamaged):
            await reader.read(DAMAGED, 1)
        assert await reader.read(DAMAGED + CHUNK_BYTES, len(DATA)) == DATA[DAMAGED + CHUNK_BYTES :]
        assert self.observed.failures == []

    async def test_damaged_first_chunk(self) -> None:
        flip(self.path, 0)
        reader = await self.open()
        with pytest.raises(BlobDamaged):
            await reader.read(100, 1)
        assert await reader.read(CHUNK_BYTES, 10) == DATA[CHUNK_BYTES : CHUNK_BYTES + 10]

    async def test_truncated(self) -> None:
        os.truncate(self.path, MIB)
        with pytest.raises(BlobDamaged):
            await (await self.open()).read(0, 1)

    async def test_outage_is_not_damage(self) -> None:
        reader = await self.open()
        await self.holder.stop()
        with pytest.raises(PeerUnavailable) as raised:
            await reader.read(DAMAGED, MIB)
        assert not isinstance(raised.value, BlobDamaged)

    async def test_large_blob_without_a_sidecar_is_not_called_verified(self) -> None:
        self.patch(verified, "MAX_BUILD_ON_READ_BYTES", MIB)
        reader = await self.open()
        sidecar_path(self.path).unlink()
        await self.open(expect_verified=False)
        with pytest.raises(PeerUnavailable):
            await reader.read(DAMAGED, 1)
