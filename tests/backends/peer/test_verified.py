"""A node verifies the blobs that it sends to its peers, and the peers can tell damage from an outage."""

import hashlib
import os

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BeingVerified, BlobDamaged, IBlobReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from tests.backends.peer.support import THERE, Holder, Observed, make_peers
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, put
from tests.support.damage import blob_path, flip, sidecar_path
from tests.support.engine import SteppedBackend, settled

DATA = content(8 * MIB + 5)
DAMAGED = 6 * MIB


class VerifiedTests(TestCase):
    timeout = 20

    async def setUp(self) -> None:
        root = new_folder(self)
        self.backend = backend = make_local(self, root)
        self.blob_id = await put(backend, DATA)
        self.path = blob_path(root, self.blob_id)
        self.holder = Holder(self, backend)
        self.observed = Observed()
        self.remote = await make_peers(self, {THERE: self.holder.url}, observer=self.observed).blobs(THERE)

    async def open(self) -> IBlobReader:
        reader = await self.remote.open_verified(self.blob_id, len(DATA), hashlib.sha256(DATA).digest())
        self.addCleanup(reader.close)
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

    async def test_damaged_blob_without_a_sidecar_sends_nothing(self) -> None:
        sidecar_path(self.path).unlink()
        flip(self.path, DAMAGED)
        with pytest.raises(BlobDamaged):
            await (await self.open()).read(0, 1)

    async def test_a_long_build_is_explained_and_is_no_outage(self) -> None:
        sidecar_path(self.path).unlink()
        stepped = SteppedBackend(self.backend)
        holder = Holder(self, stepped, build_wait_seconds=0.01)
        self.remote = await make_peers(self, {THERE: holder.url}, observer=self.observed).blobs(THERE)
        stepped.steps.hold("read")
        with pytest.raises(BeingVerified, match="0% done"):
            await self.open()
        assert self.observed.failures == []
        stepped.steps.release("read")
        await settled(sidecar_path(self.path).exists)
        assert await (await self.open()).read(DAMAGED, 5) == DATA[DAMAGED:][:5]
