"""Content that was acknowledged but not published is in its writer's trash, where it harms nothing."""

from msgspec.structs import replace
from twisted.internet.defer import fail

from callfs.errors import (
    CallFSError,
    FileNotFound,
    InsufficientStorage,
    MetadataUnavailable,
    OutcomeUnknown,
    PayloadTooLarge,
    PermissionDenied,
    QuotaExceeded,
)
from callfs.fs.handles.write import IDLE_SECONDS
from callfs.fs.history_allowance import grace_writes
from callfs.fs.types import MoveRequest
from callfs.jobs.purge.space_requests import Resource
from callfs.metadata.commands import AttributeChanges, SetDirectory, WriteRecords
from callfs.metadata.decisions.history.unfinished import DEFAULT_KEEP
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Level, Quota
from tests.fs.test_early_purge import FILE, MIB, PurgeCase
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.support.engine import ADMIN, ALICE, BOB, outcome, started
from tests.support.handles import APPEND, LARGE, MAX_SIZE, HandlesCase

GUEST = replace(BOB, is_restricted=True)


class TestUnfinished(HandlesCase):
    async def in_every_state(self, directory=""):
        """Return handles whose content is in memory, in a stream and on the disk, and the trash that they make."""
        idle = await self.streaming(f"{directory}/idle")
        self.clock.pump([IDLE_SECONDS] * 2)
        handles = [
            idle,
            await self.sending(f"{directory}/small", b"x"),
            await self.streaming(f"{directory}/stream"),
        ]
        contents = {"idle": LARGE, "small": b"x", "stream": LARGE}
        return handles, [(f"{directory}/{name}.unfinished", content) for name, content in contents.items()]

    async def share(self, level):
        await self.session.create_directory("/share")
        self.filesystem.users.replace([ADMIN, ALICE, GUEST])
        await self.filesystem.grants.change(ALICE, "/share", {"user:bob": level})

    async def test_unclosed_content_is_kept_until_it_expires(self):
        _, trash = await self.in_every_state()
        await self.sending("/empty", b"")
        await self.sending("/removed", b"x")
        await self.table.remove_file("/removed")
        await self.all_released()
        assert await self.trash() == trash
        assert not (await self.session.list_page("/")).entries
        await self.advance(DEFAULT_KEEP)
        assert await self.trash() == []

    async def test_a_refused_close_keeps_the_content(self):
        await self.filesystem.usage.start_recount()
        handles, trash = await self.in_every_state()
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", quota={"files": 0}))
        for handle in handles:
            await self.refused(QuotaExceeded, self.table.close(handle))
        assert await self.trash() == trash
        await self.all_released()

    async def test_the_content_outlives_its_directory(self):
        await self.table.create_directory("/d")
        handles, trash = await self.in_every_state("/d")
        await self.session.remove("/d")
        await self.put("/d")
        for handle in handles:
            assert isinstance(await outcome(self.table.close(handle)), CallFSError)
        assert await self.trash() == trash

    async def test_it_follows_its_directory(self):
        await self.share(Level.WRITE)
        self.table = self.begin(GUEST)
        await self.sending("/share/f", b"x")
        await self.session.move(MoveRequest(source="/share", destination="/renamed"))
        await self.reconnect()
        assert await self.trash(GUEST) == [("/renamed/f.unfinished", b"x")]

    async def test_a_deleted_private_directory_still_hides_its_name(self):
        await self.share(Level.WRITE)
        await self.session.create_directory("/share/own")
        await self.session.set_attributes("/share/own", AttributeChanges(mode=0o700))
        await self.sending("/share/own/f", b"x")
        await self.session.remove("/share/own")
        await self.reconnect()
        assert (await self.trash(GUEST), await self.trash()) == ([], [("/share/own/f.unfinished", b"x")])

    async def test_an_unknown_outcome_keeps_a_copy(self):
        handles, trash = await self.in_every_state()
        for handle in handles:
            self.store.steps.fail("PutFile", OutcomeUnknown("no reply"))
            await self.refused(OutcomeUnknown, self.table.close(handle))
        assert await self.trash() == trash

    async def test_restoring_it_onto_its_target_keeps_the_readers(self):
        await self.share(Level.WRITE)
        old = (await self.put("/share/f")).inode
        self.table = self.begin(GUEST)
        await self.interrupt("/share/f", b"draft")
        arguments = "/share/f.unfinished", None, "/share/f", True
        await self.filesystem.grants.change(ADMIN, "/share", {"user:bob": Level.APPEND})
        await self.refused(PermissionDenied, self.filesystem.history.restore(GUEST, *arguments))
        await self.filesystem.grants.change(ADMIN, "/share", {"user:bob": Level.WRITE})
        new = (await self.filesystem.history.restore(GUEST, *arguments)).inode
        assert (new.id, new.owner, new.mode, await self.content("/share/f")) == (old.id, "alice", 0o644, b"draft")

    async def test_a_colleague_cannot_read_it_by_restoring_it(self):
        await self.share(Level.MANAGE)
        await self.put("/share/f")
        await self.interrupt("/share/f", b"draft")
        restore = self.filesystem.history.restore
        await self.refused(PermissionDenied, restore(GUEST, "/share/f.unfinished", None, "/share/f", True))
        await restore(GUEST, "/share/f.unfinished", None, "/share/g")
        await self.refused(PermissionDenied, self.content("/share/g", GUEST))

    async def test_restoring_it_needs_the_permission_to_create(self):
        await self.put("/f")
        await self.store.apply(
            SetAccess(at=self.now(), principal=ADMIN, path="/", grants={}, others_may_create=False)
        )
        await self.interrupt("/f", b"x")
        await self.refused(PermissionDenied, self.filesystem.history.restore(ALICE, "/f.unfinished"))

    async def test_a_refused_write_keeps_the_earlier_ones(self):
        handles, trash = await self.in_every_state()
        for handle in handles:
            await self.refused(PayloadTooLarge, handle.write(MAX_SIZE, b"x"))
        await self.all_released()
        assert await self.trash() == trash

    async def test_a_full_disk_keeps_only_what_is_already_stored(self):
        handle = await self.streaming("/stream")
        await (await self.streaming("/staged")).write(0, b"x")
        self.space.min_free_bytes = 1 << 60
        await self.refused(InsufficientStorage, handle.write(0, b"x"))
        await self.all_released()
        assert await self.trash() == [("/stream.unfinished", LARGE)]

    async def test_the_content_waits_for_the_end_of_an_outage(self):
        for name, content in (("/small", b"x"), ("/stream", LARGE)):
            handle = await self.sending(name, content)
            patch = self.patch(self.store, "apply", lambda _: fail(MetadataUnavailable("down")))
            closing = started(self.table.close(handle))
            for _ in range(5):
                await self.advance(20)
            await self.refused(MetadataUnavailable, closing)
            patch.restore()
            await self.advance(1)
            assert (f"{name}.unfinished", content) in await self.trash()

    async def test_an_edit_is_kept_whole_and_preallocated_space_is_not(self):
        await self.put("/log", b"one ")
        await (await self.sending("/sparse", b"start")).resize(MAX_SIZE)
        await self.interrupt("/log", b"two", APPEND)
        assert await self.trash() == [("/log.unfinished", b"one two"), ("/sparse.unfinished", b"start")]

    async def test_restoring_the_target_names_it(self):
        await self.interrupt("/f", b"x")
        error = await self.refused(FileNotFound, self.filesystem.history.restore(ALICE, "/f"))
        assert "restore /f.unfinished" in error.message

    async def test_a_long_name_is_shortened(self):
        await self.interrupt("/x" + "é" * 127, b"x")
        ((path, _),) = await self.trash()
        assert path == "/x" + "é" * 121 + ".unfinished"

    async def test_only_its_writer_reads_it(self):
        await self.share(Level.MANAGE)
        await self.interrupt("/share/f", b"x")
        await self.refused(PermissionDenied, self.trash(GUEST))
        await self.filesystem.history.restore(ALICE, "/share/f.unfinished", destination="/share/f")
        await self.refused(PermissionDenied, self.content("/share/f", GUEST))

    async def test_it_is_no_more_readable_than_its_target(self):
        await self.share(Level.WRITE)
        await self.put("/share/f", b"secret")
        self.table = self.begin(GUEST)
        await self.interrupt("/share/f", b"!", APPEND)
        assert await self.trash(GUEST) == [("/share/f.unfinished", b"secret!")]
        await self.session.create_directory("/private")
        await self.session.set_attributes("/private", AttributeChanges(mode=0o700))
        for source, destination, mode in (("/share/f", "/private/f", 0o644), ("/private/f", "/share/f", 0o600)):
            attributes = AttributeChanges(mode=mode)
            await self.session.move(MoveRequest(source=source, destination=destination, attributes=attributes))
            await self.refused(PermissionDenied, self.trash(GUEST))
            await self.refused(PermissionDenied, self.filesystem.history.restore(GUEST, "/share/f.unfinished"))

    async def test_both_sides_of_a_drop_box_can_recover_it(self):
        await self.share(Level.APPEND)
        await self.filesystem.grants.change(ADMIN, "/share", {"user:alice": Level.WRITE})
        await self.interrupt("/share/prices", b"own")
        self.table = self.begin(GUEST)
        await self.interrupt("/share/order", b"x")
        assert await self.trash(GUEST) == [("/share/order.unfinished", b"x")]
        assert ("/share/order.unfinished", b"x") in await self.trash(ALICE)
        await self.put("/share/other")
        restore = self.filesystem.history.restore
        await self.refused(PermissionDenied, restore(GUEST, "/share/order.unfinished", None, "/share/other", True))
        await restore(GUEST, "/share/order.unfinished", destination="/share/order")
        assert await self.content("/share/order") == b"x"

    async def test_it_is_never_firm_and_no_rollback_restores_or_misses_it(self):
        await self.table.create_directory("/d")
        policy = HistoryPolicy(DAY, firm=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/d", history=policy))
        await self.advance(1)
        at = self.now()
        for name in "ab":
            await self.interrupt(f"/d/{name}", b"x")
        await self.advance(1)
        assert (await self.filesystem.history.purge(ALICE, "/d/a.unfinished")).purged == 1
        for time in (at - 1, at, at + 1):
            assert not (await self.filesystem.history.rollback(ALICE, "/d", time)).steps

    async def test_it_stays_private_if_its_writer_has_lost_access(self):
        await self.share(Level.WRITE)
        self.table = self.begin(GUEST)
        await self.sending("/share/f", b"x")
        await self.filesystem.grants.change(ADMIN, "/share", {"user:alice": Level.WRITE, "user:bob": Level.NONE})
        await self.reconnect()
        await self.refused(PermissionDenied, self.trash(ALICE))

    async def test_another_sender_to_a_drop_box_does_not_see_it(self):
        await self.share(Level.APPEND)
        await self.filesystem.grants.change(ADMIN, "/share", {"user:alice": Level.APPEND})
        self.table = self.begin(GUEST)
        await self.interrupt("/share/f", b"x")
        assert (await self.trash(ALICE), await self.trash(GUEST)) == ([], [("/share/f.unfinished", b"x")])


class TestFullDisk(PurgeCase, HandlesCase):
    async def test_it_is_purged_before_older_history(self):
        await self.advance(5)
        await self.interrupt("/upload", bytes(FILE))
        await self.disk.leave(MIB)
        assert await self.ask(Resource.DISK, FILE)
        assert [path for path, _ in await self.trash()] == [f"/{number}" for number in range(10)]
        assert await self.filesystem.history.losses(ALICE, "/", recursive=True) == ([], None)


class TestQuota(AllowanceCase, HandlesCase):
    async def test_a_lowered_quota_spares_it_for_a_day(self):
        await self.write("/dave/live", 1, DAVE)
        self.table, self.quota = self.begin(DAVE), Quota(bytes=10)
        await self.sending("/dave/f", bytes(50))
        writes = await grace_writes(self.context, "dave", DAVE.quota, self.quota)
        await self.store.apply(WriteRecords(at=self.now(), lock="quota", writes=tuple(writes)))
        await self.reconnect()
        await self.purge()
        assert await self.trash() == ["/dave/f.unfinished"]

    async def test_it_counts_but_displaces_only_its_own_kind(self):
        await self.discard("/dave/0", "/dave/1")
        await self.advance(DAY + 1)
        self.table = self.begin(DAVE)
        for name in "abc":
            await self.interrupt(f"/dave/{name}", bytes(50))
            await self.advance(1)
        await self.purge()
        assert await self.trash() == ["/dave/0", "/dave/1", "/dave/b.unfinished", "/dave/c.unfinished"]
        await self.advance(DAY)
        await self.purge()
        assert await self.trash() == ["/dave/0", "/dave/1"]
