"""A change that waits for a lock ends with its client, although it is shielded."""

from functools import partial

import pytest
from twisted.internet.defer import CancelledError, Deferred

from callfs.errors import MetadataUnavailable, OutcomeUnknown, PreconditionFailed, ServerBusy
from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.buckets.versions import Versions
from callfs.fs.feed_entries import newest_changes
from callfs.fs.types import MoveRequest
from callfs.fs.write import ordering
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import NO_PRECONDITIONS, Preconditions
from callfs.runtime.requesters import ClientLeft, outliving
from callfs.storage.settings import EngineSettings
from tests.support.engine import ADMIN, ALICE, DAY_SECONDS, NODE, EngineCase, as_write, settled, started
from tests.support.handles import LARGE as STREAMED
from tests.support.handles import HandlesCase
from tests.support.logged import Log
from tests.support.requesters import Visit

LARGE = b"new" * 50_000


class TestAbandonedWrites(EngineCase):
    async def abandon_write(self, leave, error):
        await self.put("/f", b"old" * 50_000)
        blobs = await self.blob_ids()
        (lease,) = await self.locks.inner.acquire(("/f",), 0)
        arrival = self.locks.steps.arrival("acquire")
        visit = Visit(self.clock, lambda: self.put("/f", LARGE))
        await arrival
        leave(visit)
        await self.advance(1.25)
        await self.refused(error, visit.done)
        await lease.release()
        await self.filesystem.context.background.wait_idle()
        assert (await self.content("/f"))[:3] == b"old"
        assert (await self.blob_ids(), self.locks.held) == (blobs, [])

    async def test_closed_connection(self):
        await self.abandon_write(Visit.close, ClientLeft)

    async def test_lost_connection(self):
        await self.abandon_write(Visit.reset, CancelledError)

    async def test_a_short_wait_survives_a_close(self):
        await self.put("/f")
        (lease,) = await self.locks.inner.acquire(("/f",), 0)
        arrival, session = self.locks.steps.arrival("acquire"), self.filesystem.session(ALICE)
        visit = Visit(self.clock, lambda: session.remove("/f", False, False, NO_PRECONDITIONS))
        await arrival
        visit.close()
        await self.advance(0.5)
        await lease.release()
        await visit.done
        assert await self.store.get("/f") is None


class TestWritesWithoutClient(EngineCase):
    """A write that has not waited is stored after its client has closed, but never over a newer one."""

    async def begin(self, data, path="/f", write=None, **options):
        """Start a write. Return its request, and a function that lets it finish and awaits its result."""
        reading, gate = Deferred(), Deferred()

        async def body():
            reading.callback(None)
            await gate
            yield data

        visit = Visit(self.clock, lambda: (write or self.put)(path, body(), **options))
        await reading
        await self.advance(0.01)
        return visit, lambda: gate.callback(None) or visit.done

    async def test_it_does_not_replace_a_later_upload(self):
        for data, if_match in ((LARGE, None), (b"small", None), (LARGE, ("*",))):
            visit, finish = await self.begin(data, preconditions=Preconditions(if_match=if_match))
            visit.close()
            await self.put("/f", b"later")
            blobs = await self.blob_ids()
            await self.refused(ServerBusy, finish())
            assert (await self.content("/f"), await self.blob_ids()) == (b"later", blobs)

    async def test_a_commit_that_outlives_its_request_does_not_either(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, inline_max_size=100))
        for run in (lambda work: work, outliving):
            self.backend.steps.hold("commit")
            arrival = self.backend.steps.arrival("commit")
            visit = Visit(self.clock, lambda run=run: run(self.put("/f", LARGE)))
            await arrival
            visit.reset()
            await self.refused(CancelledError, visit.done)
            await self.advance(0.01)
            await self.put("/f", b"later")
            self.backend.steps.release("commit")
            await self.filesystem.context.background.wait_idle()
            assert await self.content("/f") == b"later"

    async def test_it_does_not_replace_one_that_is_published_at_the_same_moment(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True))
        visit, finish = await self.begin(LARGE)
        visit.close()
        self.store.steps.hold("PutFile")
        arrival, done = self.store.steps.arrival("PutFile"), finish()
        await arrival
        await self.create("/f", b"later")
        self.store.steps.release("PutFile")
        await self.refused(ServerBusy, done)
        assert await self.content("/f") == b"later"

    async def test_it_does_not_undo_a_removal(self):
        session = self.filesystem.session(ALICE)
        removals = (
            lambda: session.remove("/d/f", False, False, NO_PRECONDITIONS),
            lambda: session.remove("/d", True, True, NO_PRECONDITIONS),
            lambda: session.move(MoveRequest(source="/d/f", destination="/file")),
            lambda: session.move(MoveRequest(source="/d", destination="/directory")),
        )
        for remove in removals:
            await self.put("/d/f", b"old")
            visit, finish = await self.begin(LARGE, "/d/f")
            visit.close()
            await remove()
            for number in range(110):  # more than one page of the feed
                await session.create_directory(f"/other/{self.now()}-{number}", NO_PRECONDITIONS)
            blobs = await self.blob_ids()
            await self.refused(ServerBusy, finish())
            assert (await self.store.get("/d/f"), await self.blob_ids()) == (None, blobs)

    async def test_it_does_not_bring_back_a_file_that_a_retry_has_created(self):
        for write in (self.put, self.create):
            visit, finish = await self.begin(LARGE, write=write)
            visit.close()
            await write("/f", LARGE)
            await self.filesystem.session(ALICE).remove("/f", False, False, NO_PRECONDITIONS)
            await self.refused(ServerBusy, finish())
            assert await self.store.get("/f") is None

    async def test_it_does_not_replace_older_content_that_has_been_put_back(self):
        session, history = self.filesystem.session(ALICE), self.filesystem.history
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(keep=60))
        )
        for path in ("/f", "/good"):
            await self.put(path, path.encode())
        await session.remove("/f", False, False, NO_PRECONDITIONS)
        (item,) = (await history.list(ALICE, "/", recursive=True)).items
        changes = {
            b"/f": lambda: history.restore(ALICE, "/f", item.version, overwrite=True),
            b"/good": lambda: session.move(MoveRequest(source="/good", destination="/f", overwrite=True)),
        }
        for expected, change in changes.items():
            await self.put("/f", b"bad")
            visit, finish = await self.begin(LARGE)
            visit.close()
            await change()
            await self.refused(ServerBusy, finish())
            assert await self.content("/f") == expected

    async def test_it_can_create_a_file_that_its_own_request_has_removed(self):
        await self.put("/f", b"old")

        async def replace_in_steps(path, body):
            data = b"".join([chunk async for chunk in body])
            await self.filesystem.session(ALICE).remove(path, False, False, NO_PRECONDITIONS)
            await self.create(path, data)

        visit, finish = await self.begin(LARGE, write=replace_in_steps)
        visit.close()
        await finish()
        assert await self.content("/f") == LARGE

    async def test_earlier_and_unrelated_removals_do_not_matter(self):
        session = self.filesystem.session(ALICE)
        for path in ("/f1", "/f"):
            await self.put(path)
        await session.remove("/f1", False, False, NO_PRECONDITIONS)
        visit, finish = await self.begin(LARGE, "/f1")
        visit.close()
        await session.remove("/f", False, False, NO_PRECONDITIONS)
        await finish()
        assert await self.content("/f1") == LARGE

    async def test_a_part_does_not_replace_a_later_one(self):
        await self.put("/bucket/other")
        uploads = MultipartUploads(self.filesystem.context)
        upload = await uploads.begin(ALICE, "/bucket/f", UploadState(), DAY_SECONDS)

        def put_part(_path, body):
            return uploads.put_part(ALICE, upload, 1, *as_write(body, len(LARGE)), len(LARGE), DAY_SECONDS)

        visit, finish = await self.begin(LARGE, write=put_part)
        visit.close()
        later = await put_part("", b"later")
        await self.refused(ServerBusy, finish())
        await uploads.complete(ALICE, upload, [later], {}, NO_PRECONDITIONS)
        assert await self.content("/bucket/f") == b"later"

    async def test_it_replaces_an_earlier_upload(self):
        (first, finish_first), (second, finish_second) = await self.begin(LARGE), await self.begin(b"second")
        first.close()
        second.close()
        await finish_first()
        await finish_second()
        assert await self.content("/f") == b"second"

    async def test_it_replaces_an_earlier_upload_that_was_stored_after_it_began(self):
        for data in (b"first", LARGE):
            gate = Deferred()

            async def late(data=data, gate=gate):
                await gate
                await self.put("/f", data)

            first = Visit(self.clock, late)
            await self.advance(0.01)
            second, finish = await self.begin(b"second")
            second.close()
            gate.callback(None)
            await first.done
            await finish()
            assert await self.content("/f") == b"second"

    async def test_it_follows_a_removal_that_began_earlier(self):
        session = self.filesystem.session(ALICE)
        for remove in (
            lambda: session.remove("/f", False, False, NO_PRECONDITIONS),
            lambda: session.move(MoveRequest(source="/f", destination="/moved")),
        ):
            await self.put("/f", b"old")
            _, finish_removal = await self.begin(b"", write=self.after_body(remove))
            visit, finish = await self.begin(LARGE)
            visit.close()
            await finish_removal()
            await finish()
            assert await self.content("/f") == LARGE

    async def test_a_removal_or_move_does_not_undo_a_later_upload(self):
        session = self.filesystem.session(ALICE)
        await self.put("/other")
        for change in (
            lambda: session.remove("/f", False, False, NO_PRECONDITIONS),
            lambda: Versions(self.filesystem.context).delete(ALICE, "/f"),
            lambda: session.move(MoveRequest(source="/f", destination="/moved")),
            lambda: session.move(MoveRequest(source="/other", destination="/f", overwrite=True)),
        ):
            visit, finish = await self.begin(b"", write=self.after_body(change))
            visit.close()
            await self.put("/f", b"later")
            await self.refused(ServerBusy, finish())
            assert await self.content("/f") == b"later"

    async def test_a_recursive_removal_spares_a_later_upload_into_its_directory(self):
        await self.put("/d/e/old")
        remove = self.after_body(lambda: self.filesystem.session(ALICE).remove("/d", True, True, NO_PRECONDITIONS))
        visit, finish = await self.begin(b"", write=remove)
        visit.close()
        await self.put("/d/e/new", b"later")
        await self.refused(ServerBusy, finish())
        assert await self.content("/d/e/new") == b"later"

    def after_body(self, work):
        async def run(_path, body):
            async for _ in body:
                await work()

        return run

    async def test_a_client_can_leave_and_write_again_while_its_command_is_on_the_way(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True))
        for has_left, expected in ((True, b"later"), (False, LARGE)):
            visit, finish = await self.begin(LARGE, path := f"/{has_left}")
            self.store.steps.hold("PutFile")
            arrival, done = self.store.steps.arrival("PutFile"), finish()
            await arrival
            visit.is_closed = has_left
            await self.advance(0.01)
            await self.create(path, b"later")
            self.store.steps.release("PutFile")
            await (self.refused(ServerBusy, done) if has_left else done)
            assert await self.content(path) == expected

    async def test_a_client_can_leave_and_delete_the_file_while_its_command_is_on_the_way(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True))
        session = self.filesystem.session(ALICE)
        changes = {
            "delete": lambda top: session.remove(f"{top}/f"),
            "move": lambda top: session.move(MoveRequest(source=f"{top}/f", destination=f"{top}/moved")),
            "delete-parent": lambda top: session.remove(top, recursive=True),
        }
        for has_left, kind in ((True, "delete"), (False, "delete"), (True, "move"), (True, "delete-parent")):
            top = f"/{has_left}-{kind}"
            await self.put(f"{top}/f")
            visit, finish = await self.begin(LARGE, f"{top}/f")
            self.store.steps.hold("PutFile")
            arrival, done = self.store.steps.arrival("PutFile"), finish()
            await arrival
            visit.is_closed = has_left
            await self.advance(0.01)
            await Visit(self.clock, partial(changes[kind], top)).done
            self.store.steps.release("PutFile")
            if has_left and kind != "delete-parent":
                await self.refused(ServerBusy, done)
                assert await self.store.get(f"{top}/f") is None
            else:
                await done
                assert await self.content(f"{top}/f") == LARGE

    async def overtaken_write(self, **options):
        """Return a write of /f whose command is held, and whose client has left and deleted the file."""
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True))
        await self.put("/f")
        self.store.steps.hold("PutFile")
        arrival = self.store.steps.arrival("PutFile")
        visit = Visit(self.clock, partial(self.put, "/f", LARGE, **options))
        await arrival
        visit.is_closed = True
        await self.advance(0.01)
        await Visit(self.clock, partial(self.filesystem.session(ALICE).remove, "/f")).done
        return visit.done

    async def test_an_overtaken_write_does_not_succeed_if_its_file_may_have_been_deleted(self):
        done = await self.overtaken_write()
        self.store.steps.fail("Remove", OutcomeUnknown("the leader has changed"))
        self.store.steps.release("PutFile")
        await self.refused(OutcomeUnknown, done)
        assert await self.content("/f") == LARGE

    async def test_an_overtaken_write_that_cannot_be_withdrawn_is_logged(self):
        log, done = Log(self), await self.overtaken_write()
        self.store.steps.fail("Remove", MetadataUnavailable("down"))
        self.store.steps.release("PutFile")
        await done
        assert await self.content("/f") == LARGE
        assert [each["path"] for each in log.named("withdrawal_failed")] == ["/f"]

    async def test_an_overtaken_write_does_not_delete_a_later_one(self):
        log, done = Log(self), await self.overtaken_write()
        self.store.steps.hold("Remove")
        arrival = self.store.steps.arrival("Remove")
        self.store.steps.release("PutFile")
        await arrival
        await self.put("/f", b"later")
        self.store.steps.release("Remove")
        await done
        assert (await self.content("/f"), log.named("withdrawal_failed")) == (b"later", [])

    async def test_an_overtaken_write_does_not_delete_its_acknowledged_repetition(self):
        """The repetition has the same entity tag, and its node's clock may be behind."""
        content_id, clock_at = "1" * 32, self.now()
        done = await self.overtaken_write(content_id=content_id)
        self.store.steps.hold("Remove")
        self.store.steps.release("PutFile")
        await settled(lambda: done.called or self.store.steps.passed["Remove"] == 2)
        self.filesystem = self.make_filesystem(now=lambda: clock_at)
        await self.put("/f", LARGE, content_id=content_id)
        self.store.steps.release("Remove")
        await done
        assert await self.content("/f") == LARGE

    async def test_a_later_upload_counts_after_the_feed_has_lost_it(self):
        self.patch(ordering, "newest_changes", partial(newest_changes, limit=0))
        visit, finish = await self.begin(LARGE)
        visit.close()
        await self.put("/f", b"later")
        await self.refused(ServerBusy, finish())

    @pytest.mark.slow
    async def test_a_later_removal_counts_after_many_other_changes(self):
        await self.put("/f", b"old")
        visit, finish = await self.begin(LARGE)
        await self.filesystem.session(ALICE).remove("/f", False, False, NO_PRECONDITIONS)
        for number in range(10_100):
            await self.put(f"/other/{number}", b"")
        visit.close()
        await self.refused(ServerBusy, finish())
        assert await self.store.get("/f") is None

    async def test_behind_a_proxy_only_a_later_request_takes_precedence(self):
        writes = [await self.begin(data) for data in (b"first", b"second", b"third")]
        for visit, _ in writes:
            visit.requester.is_proxied = True
            visit.requester.note_long_wait()
        await writes[0][1]()
        await writes[2][1]()
        await self.refused(ServerBusy, writes[1][1]())
        assert await self.content("/f") == b"third"

    async def test_it_keeps_its_own_conditions(self):
        etag = (await self.put("/f")).inode.etag
        _, finish_other = await self.begin(LARGE)
        visit, finish = await self.begin(b"stale", preconditions=Preconditions(if_match=(etag,)))
        visit.close()
        await finish_other()
        await self.refused(PreconditionFailed, finish())

    async def test_a_client_that_stays_replaces_a_later_upload(self):
        _, finish = await self.begin(LARGE)
        await self.put("/f", b"later")
        await finish()
        assert await self.content("/f") == LARGE


class TestSessionsWithoutClient(HandlesCase):
    """The requests of a session are handled after its client has left, but do not undo later changes."""

    async def leave(self):
        self.table.state.presence.note_input()
        self.table.state.presence.has_left = True
        await self.advance(0.01)

    async def test_a_close_puts_its_content_into_the_trash_after_a_later_upload(self):
        for path, data in (("/small", b"stale"), ("/large", STREAMED)):
            await self.put(path, b"old")
            handle = await self.sending(path, data)
            await self.leave()
            await self.put(path, b"later")
            await self.refused(ServerBusy, self.table.close(handle))
            await self.reconnect()
            assert (await self.content(path), (await self.table.stat(path)).size) == (b"later", 5)
            assert (f"{path}.unfinished", data) in await self.trash()
        await self.all_released()

    async def test_a_close_does_not_undo_a_removal(self):
        await self.put("/f", b"old")
        handle = await self.sending("/f", b"stale")
        await self.leave()
        await self.session.remove("/f", False, False, NO_PRECONDITIONS)
        await self.refused(ServerBusy, self.table.close(handle))
        assert await self.store.get("/f") is None

    async def test_a_client_can_leave_while_its_close_waits_for_the_store(self):
        handle = await self.sending("/f", STREAMED)
        self.store.steps.fail("PutFile", MetadataUnavailable("down"))
        arrival, closing = self.store.steps.arrival("PutFile"), started(self.table.close(handle))
        await arrival
        await self.leave()
        await self.put("/f", b"later")
        await self.advance(1)
        await self.refused(ServerBusy, closing)
        assert await self.content("/f") == b"later"

    async def test_late_writes_do_not_show_a_later_upload_as_unfinished(self):
        await self.put("/f", b"old")
        handle = await self.sending("/f", b"start")
        await self.leave()
        await self.put("/f", b"the later upload")
        await self.advance(0.01)
        await handle.write(5, b"end")
        await self.reconnect()
        assert (await self.table.stat("/f")).size == len(b"the later upload")

    async def test_other_requests_spare_a_later_upload(self):
        await self.put("/temporary", b"stale")
        await self.leave()
        await self.put("/f", b"later")
        await self.refused(ServerBusy, self.table.rename("/temporary", "/f", overwrite=True))
        await self.refused(ServerBusy, self.table.rename("/f", "/backup", overwrite=True))
        await self.refused(ServerBusy, self.table.remove_file("/f"))
        await self.refused(ServerBusy, self.table.truncate("/f", 1))
        await self.refused(ServerBusy, self.table.set_attributes("/f", None, 1))
        assert await self.content("/f") == b"later"

    async def test_a_rename_spares_a_new_directory_and_a_vacated_name(self):
        for path in ("/temporary", "/f"):
            await self.put(path)
        await self.leave()
        await self.put("/d/later")
        await self.session.remove("/f", False, False, NO_PRECONDITIONS)
        await self.refused(ServerBusy, self.table.rename("/d", "/old", overwrite=True))
        await self.refused(ServerBusy, self.table.rename("/temporary", "/f", overwrite=True))
        assert (await self.store.get("/f"), await self.store.get("/old")) == (None, None)

    async def test_a_request_spares_what_is_written_while_it_waits_for_a_lock(self):
        requests = (
            lambda: self.table.remove_file("/f"),
            lambda: self.table.rename("/f", "/backup", overwrite=True),
            lambda: self.table.rename("/temporary", "/f", overwrite=True),
        )
        other = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True)).session(ALICE)
        for request in requests:
            for path in ("/temporary", "/f"):
                await self.put(path)
            await self.leave()
            self.locks.steps.hold("acquire")
            arrival, done = self.locks.steps.arrival("acquire"), started(request())
            await arrival
            await other.write("/f", *as_write(b"later", 5))
            self.locks.steps.release("acquire")
            await self.refused(PreconditionFailed, done)
            assert await self.content("/f") == b"later"

    async def test_a_close_replaces_what_was_written_while_its_client_was_there(self):
        handle = await self.sending("/f", b"last")
        await self.advance(0.01)
        await self.put("/f", b"meanwhile")
        await self.leave()
        await self.table.close(handle)
        assert await self.content("/f") == b"last"

    async def test_the_session_can_change_its_own_content(self):
        await self.put("/f", b"old")
        handle = await self.sending("/temporary", b"first")
        await self.leave()
        await handle.file.publish()
        await handle.resize(0)
        await handle.write(0, b"saved")
        await self.table.close(handle)
        await self.table.create_directory("/d")
        await self.table.rename("/f", "/d/backup", overwrite=True)
        await self.table.rename("/temporary", "/f", overwrite=True)
        await self.table.rename("/d", "/e", overwrite=True)
        await self.table.remove_file("/e/backup")
        await self.table.rename("/f", "/e/backup", overwrite=True)
        assert await self.content("/e/backup") == b"saved"
