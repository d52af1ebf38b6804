"""The contract of metadata stores: the locks of WebDAV's clients."""

from typing import Any

from callfs.errors import (
    Conflict,
    FileNotFound,
    InsufficientStorage,
    PermissionDenied,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.metadata.commands import LockPath, RefreshLock, UnlockPath
from callfs.metadata.decisions.tree.write_locks import MAX_LOCK_CHARACTERS_PER_USER, MAX_LOCKS_PER_USER
from callfs.model import Preconditions, Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN

LONG = 1_000_000_000


def knowing(*tokens: str) -> dict[str, Preconditions]:
    return {"preconditions": Preconditions(lock_tokens=tokens)}


class WriteLockContract(StoreTests):
    """``LockPath``, ``RefreshLock``, ``UnlockPath``, and what a lock forbids."""

    def lock(self, path: str, user: str = "alice", **fields: Any) -> LockPath:
        at = self.make.tick()
        given = {"token": f"urn:uuid:{path}", "ends_at": at + LONG, "exclusive": True, "deep": False, "owner": ""}
        return LockPath(at=at, principal=Principal(user), path=path, **given | fields)

    async def test_a_locked_file(self) -> None:
        """Only its user changes it, and only with the token; everybody reads it."""
        await self.apply(self.make.create("/d/f"))
        locked = await self.apply(self.lock("/d/f"))
        own = knowing(locked.lock.token)
        for path in ("/d/f", "/d"):
            await self.refused(self.make.remove(path, recursive=True), ResourceLocked)
            await self.refused(self.make.move(path, "/g"), ResourceLocked)
        await self.refused(self.make.put("/d/f"), ResourceLocked)
        await self.refused(self.make.change("/d/f", mode=0o600), ResourceLocked)
        await self.refused(self.lock("/d/f"), ResourceLocked)
        await self.refused(self.make.put("/d/f", principal=ADMIN, **own), ResourceLocked)
        await self.apply(self.make.create("/d/other"))
        await self.apply(self.make.put("/d/f", **own))
        await self.apply(self.make.move("/d/f", "/d/g", **own))
        await self.apply(self.make.create("/d/f"))
        await self.apply(self.make.put("/d/f"))
        assert await self.store.verify() == []

    async def test_a_locked_folder(self) -> None:
        """Names come and go with the token alone, and with depth all that is below changes with it alone."""
        await self.apply(self.make.create("/d/e/f"))
        await self.apply(self.lock("/d", token="flat"))
        await self.refused(self.make.create("/d/new"), ResourceLocked)
        await self.refused(self.make.create("/d/x/new"), ResourceLocked)
        await self.refused(self.make.make_directory("/d/new"), ResourceLocked)
        await self.refused(self.make.remove("/d/e", recursive=True), ResourceLocked)
        await self.apply(self.make.put("/d/e/f"))
        await self.apply(self.make.create("/d/new", **knowing("flat")))
        await self.apply(self.lock("/d/e", token="deep", deep=True))
        await self.refused(self.make.put("/d/e/f"), ResourceLocked)
        await self.refused(self.lock("/d/e/f"), ResourceLocked)
        await self.apply(self.make.put("/d/e/f", **knowing("deep")))

    async def test_shared_locks(self) -> None:
        """Several may have one, each changes things with its own, and nobody gets an exclusive one besides."""
        await self.apply(self.make.create("/f"))
        for token in ("one", "two"):
            await self.apply(self.lock("/f", token=token, exclusive=False))
        await self.refused(self.lock("/f", token="three"), ResourceLocked)
        await self.refused(self.make.put("/f"), ResourceLocked)
        await self.apply(self.make.put("/f", **knowing("two")))

    async def test_ends(self) -> None:
        """A lock is over at its end, when it is taken away, and lasts longer when that is asked for."""
        await self.apply(self.make.create("/f"))
        soon = self.lock("/f")
        await self.apply(soon)
        longer = RefreshLock(
            at=self.make.tick(),
            principal=Principal("alice"),
            path="/f",
            tokens=(soon.token,),
            ends_at=soon.ends_at + 9,
        )
        assert (await self.apply(longer)).lock.ends_at == soon.ends_at + 9
        await self.refused(self.make.put("/f", at=soon.ends_at + 8), ResourceLocked)
        await self.apply(self.make.put("/f", at=soon.ends_at + 9))

    async def test_unlocking(self) -> None:
        """The user of a lock takes it away, or an administrator; nobody else does, and nobody refreshes it."""
        await self.apply(self.make.create("/f"))
        for principal in (Principal("alice"), ADMIN):
            token = (await self.apply(self.lock("/f"))).lock.token
            at = self.make.tick()
            stranger = Principal("bob")
            await self.refused(UnlockPath(at=at, principal=stranger, path="/f", token=token), PermissionDenied)
            await self.refused(
                RefreshLock(at=at, principal=stranger, path="/f", tokens=(token,), ends_at=at), PreconditionFailed
            )
            await self.refused(UnlockPath(at=at, principal=principal, path="/f", token="other"), Conflict)
            await self.apply(UnlockPath(at=at, principal=principal, path="/f", token=token))
            await self.apply(self.make.put("/f"))

    async def test_long_locks(self) -> None:
        """As much text as a user's locks may have is kept, and everything else goes on."""
        written = await self.apply(self.make.create("/f"))
        longest = self.lock("/f", owner="x" * (MAX_LOCK_CHARACTERS_PER_USER - len("/f")))
        assert (await self.apply(longest)).lock.owner == longest.owner
        await self.refused(self.make.put("/f"), ResourceLocked)
        await self.apply(self.make.put("/f", **knowing(longest.token)))
        found = await self.store.get("/f")
        assert found is not None
        assert found.id == written.inode.id
        assert await self.store.verify() == []
        at = self.make.tick()
        await self.apply(UnlockPath(at=at, principal=Principal("alice"), path="/f", token=longest.token))
        await self.apply(self.make.put("/f"))

    async def test_refusals(self) -> None:
        """What isn't there, or is another's, isn't locked; nor more than a user may have."""
        await self.refused(self.lock("/f"), FileNotFound)
        await self.apply(self.make.create("/f"))
        await self.refused(self.lock("/f", "bob"), PermissionDenied)
        await self.refused(self.lock("/f", owner="x" * MAX_LOCK_CHARACTERS_PER_USER), InsufficientStorage)
        for number in range(MAX_LOCKS_PER_USER):
            await self.apply(self.lock("/f", token=f"urn:{number}", exclusive=False))
        await self.refused(self.lock("/f", exclusive=False), InsufficientStorage)
        await self.apply(self.make.create("/g", "bob"))
        await self.apply(self.lock("/g", "bob"))
