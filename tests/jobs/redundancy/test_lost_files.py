"""Lost files are healed by the right content, and removed only when their loss is certain."""

import errno

import pytest
from twisted.internet.defer import fail, succeed

from callfs.backends.localfs.disk import translate_read_error
from callfs.errors import CallFSError, ChecksumMismatch, Conflict, PeerUnavailable
from callfs.jobs.redundancy import lost_files
from callfs.jobs.redundancy.scrubber import RECHECK_SECONDS
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.storage.alarms import Alarms
from callfs.storage.content.read import Unreadable
from tests.fs.test_coded_content import CODED, CONTENT
from tests.jobs.redundancy.test_scrubber import ScrubCase
from tests.support.advice import follows_advice
from tests.support.engine import ADMIN, NODE
from tests.support.nodes import SECOND


async def chunks(*parts):
    for part in parts:
        yield part


class TestLostFiles(ScrubCase):
    async def lost(self):
        return (await lost_files.list_lost(self.context_of(), "")).files

    async def lose(self, path):
        for piece in (await self.blob_of(path)).stored_blobs():
            await self.damage(self.disks[piece.placement.instance_id], piece.id, b"?" * piece.size)
        await lost_files.verify_page(self.context_of(), "")
        (file,) = await self.lost()
        return file

    async def fail_reads(self, number):
        await self.put_at(NODE, "/f", CONTENT)
        error = translate_read_error(OSError(number, "failed"), "open", "blob")
        patch = self.patch(self.disks[NODE], "open", lambda *_: fail(error))
        with pytest.raises(CallFSError):
            await self.read_at(NODE, "/f")
        await self.advance(1)
        (file,) = await self.lost()
        return file, patch

    async def test_a_file_on_another_node_accepts_only_its_own_content(self):
        await self.put_at(SECOND, "/f", CONTENT)
        file = await self.lose("/f")
        for wrong in (CONTENT[:-1], CONTENT + b"!", bytes(len(CONTENT))):
            with pytest.raises(ChecksumMismatch):
                await lost_files.supply(self.context_of(), file.id, chunks(wrong))
        await self.all_named()
        await lost_files.supply(self.context_of(), file.id, chunks(CONTENT))
        assert (await self.read_at(NODE, "/f"), await self.places_of("/f")) == (CONTENT, [self.on(SECOND)])

    async def test_shards_are_rebuilt(self):
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        count = len((await self.blob_of("/f")).shards)
        await lost_files.supply(self.context_of(), (await self.lose("/f")).id, chunks(CONTENT))
        await self.reconcile()
        assert (await self.read_at(NODE, "/f"), len((await self.blob_of("/f")).shards)) == (CONTENT, count)

    async def test_an_upload_of_the_same_content_heals_the_version_that_it_replaces(self):
        history = HistoryPolicy(86_400, overwrites=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=history))
        await self.put_at(NODE, "/f", CONTENT)
        await self.lose("/f")
        self.make_scrubber(NODE).startService()
        for content, count in ((b"other", 1), (CONTENT, 0)):
            await self.put_at(NODE, "/f", content)
            await self.advance(2 * RECHECK_SECONDS)
            assert len(await self.lost()) == count

    async def test_a_version_stays_while_its_intact_successor_is_unreachable(self):
        history = HistoryPolicy(86_400, overwrites=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=history))
        await self.put_at(NODE, "/f", CONTENT)
        await self.lose("/f")
        await self.put_at(NODE, "/f", CONTENT)
        (file,) = await self.lost()
        self.patch(lost_files, "heal_from", lambda *_: fail(Unreadable()))
        with pytest.raises(PeerUnavailable):
            await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        assert await self.lost() == [file]

    async def test_a_file_that_is_healed_during_the_check_is_not_removed(self):
        await self.put_at(NODE, "/f", CONTENT)
        file = await self.lose("/f")
        self.patch(
            lost_files, "find_successor", lambda context, _: lost_files.supply(context, file.id, chunks(CONTENT))
        )
        assert await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        assert await self.read_at(NODE, "/f") == CONTENT

    async def test_a_bad_sector_is_a_loss_that_can_be_given_up(self):
        file, _ = await self.fail_reads(errno.EIO)
        assert not await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        assert (await self.store.get("/f"), await self.lost()) == (None, [])

    async def test_a_file_that_is_readable_again_is_not_removed(self):
        file, patch = await self.fail_reads(errno.EIO)
        patch.restore()
        assert await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        assert (await self.read_at(NODE, "/f"), await self.lost()) == (CONTENT, [])

    @follows_advice("callfs.jobs.redundancy.scrubber", "chown -R")
    async def test_wrong_permissions_are_an_alarm_and_no_reason_for_removal(self):
        file, patch = await self.fail_reads(errno.EACCES)
        self.make_scrubber(NODE, alarms=(alarms := Alarms())).startService()
        await self.advance(2 * RECHECK_SECONDS)
        assert "chown" in alarms.active["content_denied"].next_step
        with pytest.raises(PeerUnavailable, match="chown"):
            await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        patch.restore()
        await self.advance(2 * RECHECK_SECONDS)
        assert (alarms.active, await self.lost()) == ({}, [])

    async def test_a_directory_that_may_not_be_listed_is_an_alarm_without_a_reader(self):
        await self.put_at(NODE, "/f", CONTENT)
        error = translate_read_error(OSError(errno.EACCES, "failed"), "list", "blobs")
        patch = self.patch(self.disks[NODE], "list_blobs", lambda *_, **__: fail(error))
        self.make_scrubber(NODE, alarms=(alarms := Alarms())).startService()
        await self.advance(2 * RECHECK_SECONDS)
        assert "content_denied" in alarms.active
        patch.restore()
        for _ in range(3):
            await self.advance(RECHECK_SECONDS)
        assert "content_denied" not in alarms.active

    async def test_a_file_that_cannot_be_verified_is_reported(self):
        await self.fail_reads(errno.EACCES)
        assert list((await lost_files.verify_page(self.context_of(), "")).unchecked) == ["/f"]

    async def test_a_file_is_not_removed_after_a_search_for_other_content(self):
        await self.put_at(NODE, "/f", CONTENT)
        file = await self.lose("/f")
        with pytest.raises(Conflict):
            await lost_files.recover(self.context_of(), file.id, bytes(32), removes=True)
        assert await self.lost() == [file]

    async def test_an_unreachable_successor_with_other_content_does_not_prevent_a_removal(self):
        history = HistoryPolicy(86_400, overwrites=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=history))
        await self.put_at(NODE, "/f", CONTENT)
        await self.lose("/f")
        await self.put_at(NODE, "/f", b"other")
        (file,) = await self.lost()
        self.patch(lost_files, "heal_from", lambda *_: fail(Unreadable()))
        assert not await lost_files.recover(self.context_of(), file.id, file.sha256, removes=True)
        assert (await self.read_at(NODE, "/f"), await self.lost()) == (b"other", [])

    async def test_a_damaged_inline_file_is_found_and_accepts_only_its_own_content(self):
        self.nodes[NODE] = self.make_node(NODE, settings=self.settings(NODE, inline_max_size=100))
        await self.put_at(NODE, "/f", b"content")
        patch = self.patch(self.store, "get_content", lambda _: succeed(b"damaged"))
        await lost_files.verify_page(self.context_of(), "")
        patch.restore()
        (file,) = await self.lost()
        for wrong in (chunks(b"CONTENT"), chunks(b"content", b"!")):
            with pytest.raises(ChecksumMismatch):
                await lost_files.supply(self.context_of(), file.id, wrong)
        await lost_files.supply(self.context_of(), file.id, chunks(b"content"))
        assert (await self.read_at(NODE, "/f"), await self.lost()) == (b"content", [])
