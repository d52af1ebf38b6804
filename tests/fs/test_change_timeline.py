"""The changes of a device over time."""

from collections import Counter

from msgspec.structs import replace

from callfs.errors import BadRequest, NotFound
from callfs.fs.history import service
from tests.fs.limited_rollback import LAPTOP, MEMBER, OWNER, PHONE, LimitedRollbackCase
from tests.support.engine import SECOND

HOUR = 3600


class TestTimeline(LimitedRollbackCase):
    async def counted(self, after, until, principal=OWNER, key_id=LAPTOP.key_id, **options):
        """Add up the pages of one change each. Return the counts, and keep the paths and times."""
        self.patch(service, "MAX_EXAMINED", 1)
        counts, self.moments, cursor = Counter(), set(), None
        while True:
            page, cursor = await self.history.timeline(
                principal, "/", after, until, key_id=key_id, cursor=cursor, **options
            )
            for key, group in page.groups.items():
                counts[key] += group.changes
                self.moments |= {group.first, group.last}
            if cursor is None:
                return counts

    async def test_periods_kinds_and_bounds(self):
        start = self.now()
        for name in "abcd":
            await self.put(f"/s/{name}", b"original", LAPTOP)
        await self.advance(5 * HOUR)
        await self.put("/s/a", b"junk", LAPTOP)
        await self.put("/s/d", b"edit", PHONE)
        await self.put("/s/e", b"new", MEMBER)
        await self.advance(18 * HOUR)
        await self.remove("/s/b", LAPTOP)
        await self.rename("/s/c", "/s/c.locked")
        end = start + 24 * HOUR * SECOND

        laptop = {(0, "created"): 4, (5, "overwritten"): 1, (23, "deleted"): 1, (23, "moved"): 1}
        assert await self.counted(start, end) == laptop
        first, last = min(self.moments), max(self.moments)
        assert (first.path, last.path) == ("/s/a", "/s/c")
        assert await self.counted(start, end, key_id=None, user="ann") == laptop | {(5, "overwritten"): 2}
        assert (await self.counted(start, end, key_id=None)).total() == 9
        assert (await self.counted(first.at - 1, last.at)).total() == 7
        assert (await self.counted(first.at, last.at - 1)).total() == 5
        await self.refused(BadRequest, self.counted(end, end))
        await self.refused(NotFound, self.counted(start, end, key_id=""))

    async def test_private_entries_and_other_paths_stay_hidden(self):
        start = self.now()
        await self.mkdir("/s/private", LAPTOP, mode=0o700)
        await self.mkdir("/s/open", LAPTOP)
        for directory in ("private", "open"):
            for name in "abc":
                await self.put(f"/s/{directory}/{name}", b"original", LAPTOP)
            await self.put(f"/s/{directory}/a", b"junk", LAPTOP)
            await self.remove(f"/s/{directory}/b", LAPTOP)
            await self.rename(f"/s/{directory}/c", f"/s/private/from-{directory}")
        assert (await self.counted(start, self.now())).total() == 14
        for viewer in (MEMBER, replace(OWNER, scope="/s/open")):
            await self.counted(start, self.now(), viewer)
            assert {each.path for each in self.moments} == {"/s/open", "/s/open/a", "/s/open/b", "/s/open/c"}
