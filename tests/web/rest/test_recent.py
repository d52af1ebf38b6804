"""Recent files, and a search of everything that a user can read."""

from unittest import mock

from twisted.trial.unittest import TestCase

from callfs.fs import recent
from callfs.fs.grants import change_grants
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Level, Principal
from tests.support.engine import ADMIN, ALICE, BOB
from tests.support.routes import RouteCase


class _Case(RouteCase):
    async def add(self, *paths, principal=ALICE, **options):
        for path in paths:
            await self.advance(1)
            await self.put(path, principal=principal, **options)

    async def recent(self, target="/", principal=ALICE):
        page = (await self.send("GET", f"/v1/recent{target}", principal=principal)).json()
        return [item["path"] for item in page["items"]] + ["..."] * page["incomplete"]


class TestRecent(_Case):
    async def test_order_follows_the_content_and_paths_are_current(self):
        await self.add("/d/changed", "/d/moved", "/restored", "/deleted", "/gone/file", "/chmod")
        await self.add("/photo", mtime=1)
        await self.add("/d/changed")
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(60)))
        await self.patch("/d/moved", {"destination": "/renamed"})
        await self.patch("/d", {"name": "e"})
        await self.patch("/chmod", {"mode": "0600"})
        for path in ("/deleted", "/restored", "/gone?recursive=true"):
            await self.send("DELETE", f"/v1/files{path}")
        await self.send("POST", "/v1/history/restored")
        assert await self.recent() == ["/restored", "/e/changed", "/photo", "/chmod", "/renamed"]
        assert (await self.recent("/?limit=1"), await self.recent("/e")) == (["/restored"], ["/e/changed"])

    async def test_entries_are_those_of_a_listing(self):
        await self.add("/d/f")
        (listed,) = (await self.send("GET", "/v1/directories/d?actions=true", principal=BOB)).json()["items"]
        (item,) = (await self.send("GET", "/v1/recent/?actions=true", principal=BOB)).json()["items"]
        assert item == listed | {"changed_at": listed["mtime"]}

    async def test_an_administrator_can_omit_other_homes(self):
        for user in ("dora", "erin"):
            await self.filesystem.accounts.add(user)
        await self.add("/home/dora/diary", "/home/dora/shared/plan", "/open", principal=Principal("dora"))
        await change_grants(self.filesystem.context, ADMIN, "/home/dora/shared", {"user:erin": Level.READ})
        erin = Principal("erin", is_admin=True)
        await self.add("/home/erin/own", principal=erin)
        expected = ["/home/erin/own", "/open", "/home/dora/shared/plan"]
        assert await self.recent(principal=erin) == [*expected, "/home/dora/diary"]
        assert await self.recent("/?other_homes=false", erin) == expected
        with mock.patch.object(recent, "MAX_CHANGES", 0):
            assert await self.recent("/?other_homes=false", erin) == expected

    async def test_a_busy_user(self):
        """Another user's private files cost one lookup. If they fill the feed, a small tree is listed instead."""
        await self.add("/b", "/a", mtime=1)
        await self.filesystem.session(BOB).create_directory("/bob", mode=0o700)
        await self.add(*(f"/bob/{number}" for number in range(10)), principal=BOB)
        for name, value in (("MAX_LOOKUPS", 4), ("_BATCH_SIZE", 2), ("MAX_LISTED", 2)):
            TestCase.patch(self, recent, name, value)
        assert (await self.recent("/?limit=2"), await self.recent()) == (["/a", "/b"], ["/a", "/b", "..."])
        TestCase.patch(self, recent, "MAX_LOOKUPS", 3)
        assert await self.recent() == ["/a", "..."]
        TestCase.patch(self, recent, "MAX_CHANGES", 10)
        assert await self.recent() == ["..."]
        TestCase.patch(self, recent, "MAX_LISTED", 3)
        assert await self.recent() == ["/a", "/b"]

    async def test_an_unfinished_copy_is_omitted(self):
        await self.add("/.copy-0123456789abcdef/f", "/.copy-mine/f")
        assert await self.recent() == ["/.copy-mine/f"]

    async def test_invalid_requests(self):
        await self.add("/f")
        for target, status in (("/?limit=0", 400), ("/?limit=201", 400), ("/f", 400), ("/missing", 404)):
            assert (await self.send("GET", f"/v1/recent{target}")).status == status, target


class TestFromTheRoot(_Case):
    async def setUp(self):
        await super().setUp()
        await self.add("/open/x1", "/home/bob/x2", "/home/alice/x3", "/home/alice/x4/team/x5", "/home/alice/x4/x6")
        await self.add("/home/alice/x4/team/x7", mode=0o600)
        await self.add("/home/alice/x4/team/closed/x8")
        for path in ("/home", "/home/alice", "/home/alice/x4/team/closed"):
            await self.patch(path, {"mode": "0700"})
        for path in ("/home/bob", "/home/alice/x4/team"):
            await change_grants(self.filesystem.context, ADMIN, path, {"user:bob": Level.WRITE})
        restricted = Principal("bob", is_restricted=True)
        # Each principal's readable files, and the further names that a listing shows.
        self.expected = {
            BOB: ("521", "47"),
            restricted: ("52", "47"),
            restricted.with_key(None, Level.READ, "/home/alice/x4/team"): ("5", "47"),
            ALICE.with_key(None, Level.READ, "/home/alice/x3"): ("3", ""),
            Principal("dave", is_restricted=True): ("", ""),
            ADMIN: ("8765321", "4"),
        }

    async def test_search(self):
        for principal, (readable, named) in self.expected.items():
            page = (await self.send("GET", "/v1/search/?words=X&actions=true", principal=principal)).json()
            assert sorted(item["name"][1] for item in page["items"]) == sorted(readable + named), principal

    async def test_recent_from_the_feed(self):
        TestCase.patch(self, recent, "MAX_LISTED", 1)
        for principal, (readable, _) in self.expected.items():
            assert "".join(path[-1] for path in await self.recent("/", principal)).rstrip(".") == readable, (
                principal
            )

    async def test_recent_from_a_listing(self):
        TestCase.patch(self, recent, "MAX_CHANGES", 0)
        for principal, (readable, _) in self.expected.items():
            assert "".join(path[-1] for path in await self.recent("/?actions=true", principal)) == readable, (
                principal
            )
