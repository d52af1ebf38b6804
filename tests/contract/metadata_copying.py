"""The contract of metadata stores: what copies need, notes on those under way and new files with a mode."""

from collections.abc import Mapping

from callfs.errors import ResourceLocked
from callfs.jobs.maintenance.janitor import copy_leases
from callfs.metadata.commands import LockPath, NoteCopy
from callfs.model import Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import HOUR


class CopyContract(StoreTests):
    """``NoteCopy``, and ``mode`` in ``CreateFile`` and ``PutFile``."""

    async def noted(self) -> Mapping[str, int]:
        return await copy_leases(self.store)

    async def test_notes(self) -> None:
        """Each is by itself, lasts longer when it is renewed, and goes when it is taken away, once or twice."""
        for inode_id, ends_at in (("a", 10), ("b", 20), ("a", 30)):
            assert await self.apply(NoteCopy(at=self.make.tick(), inode_id=inode_id, ends_at=ends_at)) is None
        assert await self.noted() == {"a": 30, "b": 20}
        for _ in range(2):
            await self.apply(NoteCopy(at=self.make.tick(), inode_id="a", ends_at=0))
        assert await self.noted() == {"b": 20}
        assert await self.store.verify() == []

    async def test_new_files_with_a_mode(self) -> None:
        """A new file has the mode that it was ordered with, also none at all; a replaced one keeps its own."""
        assert (await self.apply(self.make.create("/a", mode=0o600))).inode.mode == 0o600
        assert (await self.apply(self.make.put("/b", mode=0))).inode.mode == 0
        assert (await self.apply(self.make.put("/a", mode=0o644))).inode.mode == 0o600

    async def test_beside_locks(self) -> None:
        """Locks and notes, which are kept in one place, leave each other alone."""
        await self.apply(self.make.create("/f"))
        await self.apply(NoteCopy(at=self.make.tick(), inode_id="a", ends_at=10))
        at = self.make.tick()
        lock = LockPath(
            at=at,
            principal=Principal("alice"),
            path="/f",
            token="urn:uuid:1",
            ends_at=at + HOUR,
            exclusive=True,
            deep=False,
            owner="",
        )
        await self.apply(lock)
        assert await self.noted() == {"a": 10}
        await self.apply(NoteCopy(at=self.make.tick(), inode_id="a", ends_at=0))
        await self.refused(self.make.put("/f"), ResourceLocked)
