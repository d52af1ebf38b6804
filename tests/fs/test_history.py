"""Listing, reading and expiry of the history. The store contract covers the commands."""

import base64
from unittest import mock

from twisted.internet.defer import succeed

from callfs.errors import BadRequest, FileNotFound, LinkNotFound, PermissionDenied
from callfs.fs import history_items as items
from callfs.fs import history_shortlist
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.grants import change_grants
from callfs.fs.history import service
from callfs.fs.types import MoveRequest, Replacement
from callfs.metadata.commands import AttributeChanges, SetDirectory
from callfs.metadata.history.items import Kind
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Level, Preconditions, Principal
from callfs.runtime.periodic_job import TRIGGER_DELAY_SECONDS
from callfs.storage.settings import JanitorSettings
from tests.contract.history_model import Run, check_indexes
from tests.support import unguarded
from tests.support.commands import Commands
from tests.support.engine import ADMIN, ALICE, BOB, DAY_SECONDS, NODE, EngineCase, read_all, redeem
from tests.tiers import sized

DAY = int(DAY_SECONDS)
CARL = Principal("carl", is_restricted=True)


class HistoryCase(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.history = self.filesystem.history
        await self.keep("/", keep=7 * DAY, overwrites=True)

    async def keep(self, path, **fields):
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path=path, history=HistoryPolicy(**fields))
        )

    async def put(self, *arguments, **options):
        await self.advance(1)
        return await super().put(*arguments, **options)

    async def remove(self, path, principal=ADMIN):
        await self.advance(1)
        return await self.filesystem.session(principal).remove(path, recursive=True)

    async def move(self, source, destination):
        await self.advance(1)
        request = MoveRequest(source=source, destination=destination, overwrite_tree=True, create_parents=True)
        await self.filesystem.session(ADMIN).move(request)

    async def grant(self, path, subject, level):
        await change_grants(self.filesystem.context, ADMIN, path, {subject: level})

    async def listed(self, principal=ADMIN, path="/", **options):
        found, cursor = [], None
        while True:
            page = await self.history.list(principal, path, **{"recursive": True, "cursor": cursor, **options})
            found += page.items
            if (cursor := page.cursor) is None:
                return found

    async def paths(self, *arguments, **options):
        return [item.path for item in await self.listed(*arguments, **options)]

    async def old_content(self, item, principal=ADMIN):
        return await read_all(await self.history.open(principal, item.path, item.version))


class TestListing(HistoryCase):
    async def test_versions_include_those_inside_deleted_directories(self):
        for number in range(7):
            await self.put("/d/e/f", b"%d" % number)
            if number % 3 == 1:
                await self.remove("/d" if number == 1 else "/d/e")
        await self.put("/d/e/f.txt")
        await self.remove("/d/e/f.txt")
        for page_size, limit in ((200, 1000), (1, 1), (2, 4)):
            with mock.patch.object(items, "_PAGE_SIZE", page_size):
                versions = await self.listed(path="/d/e/f", limit=limit)
                assert [await self.old_content(each) for each in versions] == [b"5", b"4", b"3", b"2", b"1", b"0"]
                assert await self.paths(kinds={Kind.DELETED}, limit=limit) == ["/d", "/d/e", "/d/e/f.txt"]

    async def test_the_entries_of_a_deleted_directory(self):
        for name in "abc":
            await self.put(f"/d/{name}", name.encode())
        tree = await self.remove("/d")
        first = await self.history.children(ALICE, "/d", tree.version, limit=2)
        rest = await self.history.children(ALICE, "/d", tree.version, first.cursor, limit=2)
        assert [await self.old_content(each) for each in (*first.items, *rest.items)] == [b"a", b"b", b"c"]
        assert rest.cursor is None
        await self.history.restore(ALICE, "/d/b")
        assert await self.content("/d/b") == b"b"

    async def test_long_paths_with_a_common_start(self):
        base = "/" + "/".join(["é" * 100] * 9)
        for path in (f"{base}/a/f", f"{base}/a/f", f"{base}/ab/f", f"{base}/ab/f"):
            await self.put(path)
        await self.remove(f"{base}/a")
        assert await self.paths(path=f"{base}/a") == [f"{base}/a", f"{base}/a/f"]
        await self.history.restore(ALICE, f"{base}/a")

    async def test_an_expired_or_unknown_version(self):
        await self.put("/f")
        await self.put("/other")
        item = await self.remove("/f")
        for path, version in (
            ("/other", item.version),
            ("/f/below", item.version),
            ("/f", "../firm"),
            ("/f", "0" * 24),
        ):
            await self.refused(FileNotFound, self.history.restore(ADMIN, path, version))
        await self.advance(7 * DAY)
        assert await self.listed() == []
        for version in (None, item.version):
            assert (
                "expired" in (await self.refused(FileNotFound, self.history.restore(ADMIN, "/f", version))).message
            )

    async def test_purging_counts_what_it_leaves(self):
        for path in ("/firm/f", "/team/own", "/team/other"):
            await self.put(path, principal=BOB if path == "/team/other" else ALICE)
        await self.keep("/firm", keep=DAY, firm=True)
        await self.grant("/team", "user:alice", Level.WRITE)
        for path in ("/firm/f", "/team/own", "/team/other"):
            await self.remove(path)
        await self.refused(PermissionDenied, self.history.purge(ALICE.with_key("key", Level.WRITE), "/", True))
        assert await self.history.purge(ALICE, "/", recursive=True) == service.PurgePage(1, 1, 1, None)
        assert await self.paths() == ["/firm/f", "/team/other"]

    async def test_a_copy_leaves_no_history(self):
        await self.put("/d/f")
        source = await self.filesystem.session(ALICE).stat("/d/f")
        conditions = Preconditions(if_match=(source.etag,))
        await self.filesystem.session(ALICE).copy(
            Replacement(source=source, destination="/g", of_source=conditions)
        )
        assert await self.content("/g") == b"content"
        assert await self.listed() == []


class TestVisibility(HistoryCase):
    async def assert_hidden(self, principal, item):
        assert item.path not in await self.paths(principal)
        await self.refused(FileNotFound, self.history.open(principal, item.path, item.version))
        await self.refused(FileNotFound, self.history.restore(principal, item.path, item.version, "/stolen"))

    async def test_reading_a_file_does_not_include_its_history(self):
        await self.put("/d/f")
        await self.grant("/d", "user:carl", Level.APPEND)
        item = await self.remove("/d/f")
        for principal in (BOB, CARL):
            await self.assert_hidden(principal, item)
        await self.refused(PermissionDenied, self.history.list(ALICE.with_key("key", Level.APPEND), "/d"))
        await self.grant("/d", "user:carl", Level.WRITE)
        assert await self.old_content(item, CARL) == b"content"
        await self.grant("/d", "user:carl", Level.NONE)
        await self.assert_hidden(CARL, item)

    async def test_a_reused_path_reveals_nothing(self):
        await self.put("/d/f")
        item = await self.remove("/d/f")
        await self.move("/d", "/renamed")
        await self.put("/d/mine", principal=BOB)
        await self.grant("/d", "user:bob", Level.MANAGE)
        await self.assert_hidden(BOB, item)
        assert await self.paths(ALICE) == ["/renamed/f"]

    async def test_a_private_directory_protects_its_history_after_it_is_gone(self):
        await self.put("/team/private/f")
        await self.filesystem.session(ALICE).set_attributes("/team/private", AttributeChanges(mode=0o700))
        await self.grant("/team", "user:bob", Level.MANAGE)
        item = await self.remove("/team/private/f")
        await self.assert_hidden(BOB, item)
        tree = await self.remove("/team/private", BOB)
        await self.put("/team/private/mine", principal=BOB)
        await self.assert_hidden(BOB, item)
        await self.refused(PermissionDenied, self.history.children(BOB, tree.path, tree.version))
        assert await self.old_content(item, ALICE) == b"content"

    async def test_a_private_file_can_be_restored_but_not_read_by_who_deleted_it(self):
        await self.put("/team/f", mode=0o600)
        await self.grant("/team", "user:carl", Level.WRITE)
        item = await self.remove("/team/f", CARL)
        await self.refused(PermissionDenied, self.history.open(CARL, item.path, item.version))
        await self.put("/team/f", b"other")
        await self.refused(PermissionDenied, self.history.restore(CARL, "/team/f", item.version, overwrite=True))
        await self.remove("/team/f", CARL)
        await self.history.restore(CARL, "/team/f", item.version)
        await self.refused(PermissionDenied, self.filesystem.session(CARL).open("/team/f"))
        assert await self.content("/team/f") == b"content"

    async def test_a_deleted_directory_shows_only_entries_that_could_be_changed(self):
        await self.put("/d/own")
        await self.put("/d/other", principal=BOB)
        tree = await self.remove("/d")
        assert [each.path for each in (await self.history.children(ALICE, "/d", tree.version)).items] == ["/d/own"]

    async def test_a_moved_file_leaves_its_drafts_behind(self):
        for text in (b"draft", b"final"):
            await self.put("/own/f", text)
        await self.put("/team/x")
        await self.grant("/team", "user:carl", Level.WRITE)
        await self.move("/own/f", "/team/f")
        assert await self.paths(CARL) == []

    async def test_a_key_sees_only_its_path(self):
        for path in ("/a/f", "/b/f"):
            await self.put(path)
            item = await self.remove(path)
        key = ADMIN.with_key("key", Level.MANAGE, "/a")
        assert await self.paths(key) == ["/a/f"]
        await self.refused(PermissionDenied, self.history.open(key, item.path, item.version))
        await self.refused(PermissionDenied, self.history.restore(key, "/a/f", None, "/b/f"))

    async def test_a_cursor_hides_its_position(self):
        for path in ("/secret-1", "/secret-2"):
            await self.put(path)
            await self.remove(path)
        self.patch(history_shortlist.Shortlists, "for_listing", mock.AsyncMock(return_value=None))
        with mock.patch.object(service, "MAX_EXAMINED", 1):
            page = await self.history.list(BOB, "/", recursive=True)
            assert (page.items, await self.paths(ALICE)) == ([], ["/secret-1", "/secret-2"])
        assert b"secret" not in base64.urlsafe_b64decode(page.cursor + "==")
        for path, cursor in (("/other", page.cursor), ("/", page.cursor[:-2]), ("/", "é"), ("/", "A")):
            await self.refused(BadRequest, self.history.list(BOB, path, True, None, cursor))

    async def test_links_and_grants_pause_while_retained(self):
        await self.put("/d/e/f")
        await self.grant("/d/e", "user:carl", Level.READ)
        links = self.filesystem.links
        issued = await links.issue(ADMIN, "/d/e/f", 3600)
        await self.remove("/d")
        await self.refused(LinkNotFound, links.find(issued.token))
        key = ADMIN.with_key("key", Level.WRITE, "/d")
        assert [each.path async for each in links.usable_links(key)] == [None]
        assert (await self.filesystem.session(CARL).list_page("/", recursive=True)).entries == []
        await self.history.restore(ALICE, "/d")
        assert await read_all(await redeem(self.filesystem, issued.token)) == b"content"
        assert await self.content("/d/e/f", CARL) == b"content"

    async def test_a_link_never_serves_an_unrelated_file(self):
        for text in (b"draft", b"deleted"):
            await self.put("/f", text)
        first = await self.filesystem.links.issue(ALICE, "/f", 3600)
        await self.remove("/f")
        await self.put("/f", b"unrelated")
        second = await self.filesystem.links.issue(ALICE, "/f", 3600)
        deleted, draft = await self.listed()
        for item in (draft, deleted):
            await self.history.restore(ALICE, "/f", item.version, overwrite=True)
            await self.refused(LinkNotFound, self.filesystem.links.find(second.token))
        assert await read_all(await redeem(self.filesystem, first.token)) == b"deleted"

    async def test_a_very_deep_private_directory_protects_its_history(self):
        deep = "/team" + "/d" * 100
        await self.put(f"{deep}/f")
        await self.grant("/team", "user:carl", Level.WRITE)
        for path in (deep, deep[:-2]):
            await self.filesystem.session(ALICE).set_attributes(path, AttributeChanges(mode=0o700))
        await self.assert_hidden(CARL, await self.remove(f"{deep}/f"))
        await self.history.restore(ALICE, f"{deep}/f")

    async def test_the_feed_shows_only_live_paths(self):
        await self.put("/d/f")
        cursor = await latest_cursor(self.store)
        await self.put("/d/f")
        await self.remove("/d/f")
        await self.history.restore(ALICE, "/d/f")
        await self.remove("/d")
        await self.history.restore(ALICE, "/d")
        await self.history.purge(ALICE, "/", recursive=True)
        events = (await ChangeFeed(self.store, None).read(ADMIN, "/", cursor)).events
        assert [(each.kind, each.path, each.old_path) for each in events] == [
            ("modified", "/d/f", None),
            ("deleted", "/d/f", None),
            ("created", "/d/f", None),
            ("deleted", "/d", None),
            ("rescan", "/d", None),
        ]


class TestExpiry(HistoryCase):
    is_rewound = False

    async def run_janitor(self, days=0.0):
        await self.advance(days * DAY)
        await self.run_once()

    async def run_once(self, earliest=None):
        janitor = unguarded.janitor(
            is_rewound=lambda: succeed(self.is_rewound),
            metadata=self.store,
            backends={"localfs": self.backend},
            settings=JanitorSettings(instance_id=NODE),
            now=self.now,
            earliest=earliest or self.now,
            clock=self.clock,
            metrics=self.metrics,
        )
        janitor.startService()
        for _ in range(3):  # expiry, removed trees and garbage trigger one another
            await self.advance(TRIGGER_DELAY_SECONDS)
        await janitor.stopService()
        await check_indexes(self.store)

    async def test_content_is_deleted_when_it_expires(self):
        for number in range(45):
            await self.put(f"/d/{number % 2}/f")
        await self.remove("/d")
        await self.run_janitor(6.9)
        assert len(await self.blob_ids()) == 45
        await self.run_janitor(0.2)
        assert await self.blob_ids() == []

    async def test_nothing_expires_after_a_rewind(self):
        await self.put("/f")
        await self.remove("/f")
        for is_rewound, blobs in ((True, 1), (False, 0)):
            self.is_rewound = is_rewound
            await self.run_janitor(8)
            assert len(await self.blob_ids()) == blobs

    async def test_subdirectories_keep_their_own_period(self):
        for path in ("/d/f", "/d/way/f", "/d/way/month/f", "/d/way/month/year/f", "/d/way/short/f"):
            await self.put(path, path.encode())
        for path, days in (("/", 0), ("/d/way/month", 30), ("/d/way/month/year", 60)):
            await self.keep(path, keep=days * DAY)
        assert await self.remove("/d") is None
        await self.run_janitor()
        assert len(await self.blob_ids()) == 2
        (item,) = await self.listed(path="/d/way/month/f")
        assert await self.old_content(item) == b"/d/way/month/f"
        await self.run_janitor(31)
        assert len(await self.blob_ids()) == 1
        assert (await self.history.restore(ALICE, "/d")).is_partial
        assert await self.content("/d/way/month/year/f") == b"/d/way/month/year/f"

    async def test_a_time_in_doubt_expires_nothing(self):
        await self.put("/f")
        await self.remove("/f")
        certain_at = self.now()
        await self.advance(365 * DAY)
        await self.run_once(lambda: certain_at)
        assert len(await self.blob_ids()) == 1
        await self.run_once()
        assert await self.blob_ids() == []


class TestStateMachine(EngineCase):
    async def test_seeds(self):
        """The store contract runs one seed on every store."""
        for seed in range(1, 1 + sized(6, 40)):
            store = await self.open_store(f"{seed}.sqlite3")
            try:
                await Run(store, Commands(seed), seed).run(300)
            finally:
                await store.close()
