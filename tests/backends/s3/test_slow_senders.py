"""The parts of slow uploads move to the bucket when other uploads need their memory."""

import hashlib
import os

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.backends.s3.part_collector import FREE_BYTES
from callfs.backends.s3.part_memory import PartMemory
from callfs.errors import InternalError, PeerUnavailable
from callfs.ids import new_shard_ids
from callfs.runtime.requesters import ClientLeft
from tests.backends.s3.support import FaultyServer, wall_clock
from tests.contract.backends import MIB, content, get, new_id, put
from tests.support.faulty_s3 import cut_after, reply
from tests.support.requesters import Visit

DATA = content(2 * MIB)
HEAD = 3 * MIB // 2


class SlowSenderTests(FaultyServer, TestCase):
    async def begun(self):
        """Return a backend with memory for one upload. Its senders become slow when the test advances the clock."""
        await self.begin()
        self.clock = Clock()
        self.memory = PartMemory(self.clock, 2 * MIB, 2 * MIB)
        return self.backend({"part_memory": self.memory})

    async def spilled(self, backend, size=2 * MIB):
        """Return the ID and the staged blob of an upload that another one has displaced."""
        blob_id = new_id()
        slow = await backend.stage(blob_id, size)
        await slow.write(DATA[:HEAD])
        other = await backend.stage(new_id(), len(DATA))
        waiting = other.write(DATA)
        self.clock.advance(0.1)
        self.assertNoResult(waiting)
        assert not self.memory.spilling_bytes
        self.clock.advance(1)
        await waiting
        await other.abort()
        return blob_id, slow

    def spills(self):
        return self.server.keys(f"{self.prefix}spill/")

    def assert_nothing_is_left(self):
        assert (self.memory.buffered_bytes, self.memory.sending_bytes, self.memory.holders) == (0, 0, set())
        assert (self.spills(), self.clock.getDelayedCalls()) == ([], [])

    async def test_both_uploads_succeed_even_if_a_response_is_cut_off(self):
        backend = await self.begun()
        blob_id, slow = await self.spilled(backend)
        assert len(self.spills()) == 1
        assert await backend.foreign_keys(1) == []
        self.faulty.on("GET .*spill/", cut_after(100_000))
        await slow.write(DATA[HEAD:])
        assert (await slow.commit()).sha256 == hashlib.sha256(DATA).digest()
        assert await get(backend, blob_id) == DATA
        self.assert_nothing_is_left()

    async def test_a_wait_for_memory_ends_with_its_client(self):
        backend = await self.begun()
        first, second = [await backend.stage(new_id(), len(DATA)) for _ in range(2)]
        await first.write(DATA[:HEAD])
        visit = Visit(request_clock := Clock(), lambda: second.write(DATA))
        visit.close()
        request_clock.pump([0.25] * 5)
        self.failureResultOf(visit.done, ClientLeft)
        for staged in (first, second):
            await staged.abort()
        self.assert_nothing_is_left()

    async def test_spill_in_a_multipart_upload(self):
        backend = await self.begun()
        data = DATA[:HEAD] + content(7 * MIB)
        blob_id, slow = await self.spilled(backend, len(data))
        await slow.write(data[HEAD:])
        assert (await slow.commit()).sha256 == hashlib.sha256(data).digest()
        assert await get(backend, blob_id) == data
        self.assert_nothing_is_left()

    async def test_damaged_spill_fails_the_upload(self):
        backend = await self.begun()
        _, slow = await self.spilled(backend)
        self.server.client().put_object(Bucket=self.server.bucket, Key=self.spills()[0], Body=bytes(HEAD))
        await slow.write(DATA[HEAD:])
        await self.assertFailure(slow.commit(), PeerUnavailable)
        assert self.server.keys(self.prefix) == []
        self.assert_nothing_is_left()

    async def test_refused_spill_fails_only_its_upload(self):
        backend = await self.begun()
        self.faulty.on("PUT .*spill/", reply(403, "AccessDenied"))
        _, slow = await self.spilled(backend)
        await self.assertFailure(slow.write(DATA[HEAD:]), InternalError)
        await slow.abort()
        self.assert_nothing_is_left()

    async def test_abort_ends_a_wait_and_deletes_the_spills(self):
        backend = await self.begun()
        _, slow = await self.spilled(backend)
        other = await backend.stage(new_id(), len(DATA))
        await other.write(DATA)
        waiting = slow.write(DATA[HEAD:])
        await slow.abort()
        self.failureResultOf(waiting, CancelledError)
        await other.abort()
        self.assert_nothing_is_left()

    async def test_small_files_and_further_shards_do_not_wait(self):
        backend = await self.begun()
        for blob_id in new_shard_ids(wall_clock(), os.urandom, 3):
            shard = await backend.stage(blob_id, len(DATA))
            self.successResultOf(shard.write(DATA))
        await put(backend, DATA[:FREE_BYTES])

    async def test_further_shards_wait_while_too_much_is_being_sent(self):
        backend = await self.begun()
        shard_ids = new_shard_ids(wall_clock(), os.urandom, 3)
        first, *others = [await backend.stage(each, len(DATA)) for each in shard_ids]
        await first.write(DATA)
        self.memory.sending_bytes += 3 * MIB  # earlier parts, which a slow bucket has yet to take
        aborted, waiting = [shard.write(DATA) for shard in others]
        await others[0].abort()
        self.failureResultOf(aborted, CancelledError)
        self.assertNoResult(waiting)
        self.memory.finish_sending(3 * MIB)
        self.successResultOf(waiting)
        await first.abort()
        await others[1].abort()
        self.assert_nothing_is_left()

    async def test_sweep_removes_only_the_old_spills_of_a_crashed_node(self):
        backend = await self.begun()
        await self.spilled(backend)
        later = wall_clock() + 60_000_000
        assert await backend.remove_stale_staged(later) == 0
        assert await self.backend().remove_stale_staged(later - 3_600_000_000) == 0
        assert await self.backend().remove_stale_staged(later) == 1
        assert self.spills() == []
