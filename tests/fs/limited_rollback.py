"""The base of the tests that roll back one device."""

from collections import Counter

from msgspec.structs import replace

from callfs.fs.types import MoveRequest
from callfs.metadata.accounts import FORMER_KEYS, REMOVED_USERS, FormerKey
from callfs.metadata.commands import WriteRecords
from callfs.model import Level, Principal
from tests.fs.test_rollback import RollbackCase
from tests.support.engine import ADMIN

OWNER, MEMBER = Principal("ann", is_restricted=True), Principal("ben", is_restricted=True)
LAPTOP, PHONE = replace(OWNER, key_id="a" * 16), replace(OWNER, key_id="b" * 16)


def action_of(step):
    flags = {"problem": step.problem, "keep": step.kept, "trash": step.is_trashed, "move": step.is_move}
    return next((name for name, is_set in flags.items() if is_set), "restore")


class LimitedRollbackCase(RollbackCase):
    """Two restricted members of the share ``/s``. The keys have only the records that a revocation leaves."""

    async def setUp(self):
        await super().setUp()
        writes = [FORMER_KEYS.create(each.key_id, FormerKey("ann", "", "", 0)) for each in (LAPTOP, PHONE)]
        writes += [REMOVED_USERS.create(name, 0) for name in ("ann", "ben")]
        await self.store.apply(WriteRecords(at=self.now(), lock="accounts", writes=tuple(writes)))

        async def unchanged(principal):
            return principal

        self.patch(self.filesystem.users, "current", unchanged)
        await self.share("/s", OWNER, MEMBER)

    async def share(self, path, *members):
        await self.filesystem.session(ADMIN).create_directory(path, mode=0o700)
        for each in members:
            await self.grant(path, f"user:{each.user}", Level.WRITE)

    async def mkdir(self, path, principal, **options):
        await self.advance(1)
        await self.filesystem.session(principal).create_directory(path, **options)

    async def rename(self, source, destination, principal=LAPTOP, **options):
        await self.advance(1)
        await self.filesystem.session(principal).move(
            MoveRequest(source=source, destination=destination, **options)
        )

    async def save(self, path, data, principal=LAPTOP, style="over"):
        """Save a file as an editor does: ``over`` it, after setting it ``aside``, or after a ``delete``."""
        session = self.filesystem.session(principal)
        temporary, backup = f"{path}.{self.now()}.new", f"{path}.{self.now()}.old"
        await self.put(temporary, data, principal)
        if style == "aside":
            await self.rename(path, backup, principal, is_save=True)
        elif style == "delete":
            await self.advance(1)
            await session.remove(path, is_save=True)
        await self.rename(temporary, path, principal, is_save=True, overwrite=style == "over")
        if style == "aside":
            await self.advance(1)
            await session.remove(backup, is_save=True)

    async def pages(self, to, path="/s", principal=OWNER, **options):
        options = {"trash_new": True, "key_id": None if "user" in options else LAPTOP.key_id} | options
        cursor = None
        while True:
            await self.advance(0.001)
            yield (page := await self.history.limited_rollback(principal, path, to, cursor=cursor, **options))
            if (cursor := page.cursor) is None:
                return

    async def steps(self, *arguments, **options):
        pages = [page async for page in self.pages(*arguments, **options)]
        self.newer = sum(page.newer for page in pages)
        self.newer_changed = sum(page.newer_changed for page in pages)
        self.warnings = [each for page in pages for each in (*page.warnings, *page.lost)]
        return [step for page in pages for step in page.steps]

    async def undo(self, *arguments, **options):
        """Check that a dry run predicts a rollback, and that a second one does nothing. Return the sorted steps."""
        before = await self.state("/")
        planned = Counter(await self.steps(*arguments, **options, dry_run=True)), self.newer, self.warnings
        assert await self.state("/") == before
        newer_changed = self.newer_changed
        done = await self.steps(*arguments, **options)
        assert self.newer_changed == newer_changed
        difference = Counter(done) - planned[0], planned[0] - Counter(done)
        assert (Counter(done), self.newer, self.warnings) == planned, difference
        assert {action_of(each) for each in await self.steps(*arguments, **options)} <= {"keep", "problem"}
        self.warnings, self.newer_changed = planned[2], newer_changed
        self.reasons = {step.path: step.problem or step.kept for step in done if step.problem or step.kept}
        return sorted(f"{action_of(step)} {step.path}" for step in done)
