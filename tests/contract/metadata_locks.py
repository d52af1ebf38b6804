"""The contract of metadata stores: write locks and leases."""

from typing import Any

from callfs.errors import (
    Conflict,
    FileNotFound,
    InsufficientStorage,
    LockLost,
    PermissionDenied,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.metadata.commands import LockPath, RefreshLock, ReleaseLease, RenewLease, UnlockPath
from callfs.metadata.decisions.tree.write_locks import MAX_LOCK_CHARACTERS_PER_USER, MAX_LOCKS_PER_USER
from callfs.model import Level, Preconditions, Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN

LONG = 1_000_000_000


def knowing(*tokens: str) -> dict[str, Preconditions]:
    return {"preconditions": Preconditions(lock_tokens=tokens)}


def naming(*tokens: str) -> dict[str, Preconditions]:
    return {"preconditions": Preconditions(leases=tokens)}


class WriteLockContract(StoreTests):
    """``LockPath``, ``RefreshLock``, ``UnlockPath``, and what a lock forbids."""

    def lock(self, path: str, user: str = "alice", **fields: Any) -> LockPath:
        at = self.make.tick()
        given = {"token": f"urn:uuid:{path}", "ends_at": at + LONG, "exclusive": True, "deep": False, "owner": ""}
        return LockPath(at=at, path=path, **{"principal": Principal(user)} | given | fields)

    def lease(self, path: str, token: str, user: str = "alice", **fields: Any) -> LockPath:
        return self.lock(path, user, **{"token": token, "deep": True, "within": ()} | fields)

    def renew(self, path: str, token: str, **principal: Any) -> RenewLease:
        at, who = self.make.tick(), Principal(**{"user": "alice"} | principal)
        return RenewLease(at=at, principal=who, path=path, token=token, ends_at=at + LONG)

    def release(self, path: str, token: str, **principal: Any) -> ReleaseLease:
        who = Principal(**{"user": "alice"} | principal)
        return ReleaseLease(at=self.make.tick(), principal=who, path=path, token=token)

    async def test_a_lease_fences_changes_to_any_path(self) -> None:
        for path in ("/inbox/f", "/scratch/a", "/scratch/b"):
            await self.apply(self.make.create(path))
        await self.apply(self.lease("/inbox/f", "released"))
        await self.refused(self.make.put("/inbox/f"), ResourceLocked)
        await self.apply(self.make.move("/scratch/a", "/a", **naming("released")))
        await self.refused(self.make.put("/a", principal=ADMIN, **naming("released")), LockLost)
        await self.refused(self.make.put("/a", **naming("released", "unknown")), LockLost)
        await self.apply(self.release("/inbox/f", "released"))
        await self.apply(self.make.put("/inbox/f"))
        await self.apply(self.lock("/inbox/f", token="webdav", ends_at=self.make.tick() + LONG))
        await self.apply(self.lease("/a", "expired", ends_at=self.make.tick()))
        for token in ("released", "expired", "webdav"):
            for command in (
                self.make.create("/new", **naming(token)),
                self.make.put("/scratch/b", **naming(token)),
                self.make.make_directory("/new", **naming(token)),
                self.make.move("/scratch/b", "/b", **naming(token)),
                self.make.remove("/scratch/b", **naming(token)),
                self.lease("/scratch/b", "inner", within=(token,)),
                self.renew("/inbox/f", token),
            ):
                await self.refused(command, LockLost)

    async def test_a_succeeded_lease_is_lost_by_any_clock(self) -> None:
        """A command that was delayed, or has the time of a slow node, cannot use or renew it."""
        await self.apply(self.make.create("/d/f"))
        for old, new in (("/d/f", "/d/f"), ("/d", "/d/f"), ("/d/f", "/d")):
            delayed = self.make.create("/published", **naming("old")), self.renew(old, "old")
            await self.apply(self.lease(old, "old", ends_at=self.make.tick()))
            await self.apply(self.lock(new, principal=ADMIN, token="new", deep=True))
            for command in delayed:
                await self.refused(command, LockLost)
            await self.apply(UnlockPath(at=self.make.tick(), principal=ADMIN, path=new, token="new"))

    async def test_a_lease_outlasts_the_changes_of_its_holder(self) -> None:
        own = naming("t")
        await self.apply(self.make.create("/d/f"))
        await self.apply(self.lease("/d/f", "t"))
        for leave, replace in (
            (self.make.remove("/d/f", **own), self.make.create("/d/f", **own)),
            (self.make.move("/d/f", "/g", **own), self.make.move("/g", "/d/f", **own)),
            (self.make.create("/h"), self.make.move("/h", "/d/f", overwrite=True, **own)),
            (self.make.remove("/d", recursive=True, **own), self.make.create("/d/f", **own)),
        ):
            await self.apply(leave)
            await self.apply(self.renew("/d/f", "t"))
            await self.apply(replace)
            await self.refused(self.make.put("/d/f"), ResourceLocked)
            await self.apply(self.renew("/d/f", "t"))
        await self.apply(self.make.move("/d/f", "/done", **own))
        await self.apply(self.make.put("/done"))
        await self.apply(self.make.create("/d/f"))
        await self.apply(self.renew("/d/f", "t"))
        await self.apply(self.make.put("/d/f"))  # the holder has never had this file
        await self.refused(self.lease("/d/f", "next"), ResourceLocked)
        await self.apply(self.release("/d/f", "t"))
        await self.apply(self.lease("/d/f", "next"))
        assert await self.store.verify() == []

    async def test_the_holder_replaces_a_directory(self) -> None:
        for path in ("/films/film/old", "/scratch/new"):
            await self.apply(self.make.create(path))
        await self.apply(self.lease("/films/film", "t"))
        await self.apply(self.lease("/scratch", "s"))
        await self.refused(
            self.make.move("/scratch", "/films/film", replace_directory=True, **naming("t", "s", "lost")), LockLost
        )
        await self.apply(self.make.move("/scratch", "/films/film", replace_directory=True, **naming("t", "s")))
        await self.refused(self.make.put("/films/film/new"), ResourceLocked)
        await self.apply(self.release("/scratch", "s"))
        await self.apply(self.release("/films/film", "t"))
        await self.apply(self.make.put("/films/film/new"))
        assert await self.store.verify() == []

    async def test_nested_leases(self) -> None:
        await self.apply(self.make.create("/d/f"))
        await self.apply(self.lease("/d", "outer"))
        await self.refused(self.lease("/d/f", "inner"), ResourceLocked)
        await self.refused(self.lease("/d/f", "outer", within=("outer",)), Conflict)
        await self.apply(self.lease("/d/f", "inner", within=("outer",)))
        await self.refused(self.lease("/d/f", "sibling", within=("outer",)), ResourceLocked)
        await self.apply(self.make.put("/d/f", **naming("outer", "inner")))
        await self.apply(self.lease("/d", "again", within=("outer", "inner")))
        await self.apply(self.release("/d", "again"))
        await self.refused(self.make.create("/d/g"), ResourceLocked)

    async def test_who_renews_and_releases_a_lease(self) -> None:
        await self.apply(self.make.create("/d/f"))
        await self.refused(self.lease("/d/f", "t", "bob"), PermissionDenied)
        await self.apply(self.lease("/d/f", "t"))
        for command in (self.renew, self.release):
            await self.refused(command("/d/f", "t", user="bob"), LockLost)
            await self.refused(command("/d/f", "t", level=Level.APPEND), PermissionDenied)
            await self.refused(command("/d/f", "t", scope="/other"), PermissionDenied)
            await self.refused(command("/other", "t", scope="/other"), LockLost)
        await self.apply(self.release("/d/f", "t"))
        await self.apply(self.lease("/d/f", "demoted", principal=Principal("bob", is_admin=True)))
        await self.refused(self.renew("/d/f", "demoted", user="bob"), PermissionDenied)

    async def test_the_token_of_another_user_opens_no_lock(self) -> None:
        """Clients choose their tokens, and WebDAV shows those of others."""
        await self.apply(self.make.create("/d/f"))
        await self.apply(self.make.create("/own"))
        await self.apply(self.lease("/d/f", "t"))
        await self.apply(self.lease("/own", "t", principal=ADMIN))
        for path in ("/d/f", "/d"):
            await self.refused(self.lease(path, "second", principal=ADMIN, within=("t",)), ResourceLocked)

    async def test_a_lease_without_a_visible_entry_needs_permission_too(self) -> None:
        for path in ("/d/hidden", "/d/removed"):
            await self.apply(self.make.create(path))
            await self.apply(self.lease(path, path))
        await self.apply(self.make.remove("/d/removed", **naming("/d/removed")))
        for path in ("/d/hidden", "/d/removed"):
            await self.refused(self.renew(path, path, is_restricted=True), PermissionDenied)
            await self.apply(self.renew(path, path))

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
