"""An upload is received, hashed and written at the same time."""

import hashlib
import threading

from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredQueue
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BlobMissing
from callfs.backends.localfs.staged_file import StagedFile
from callfs.runtime.hash_queue import HashQueue
from callfs.runtime.threads import ThreadRunner
from tests.backends.localfs.test_files import files
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, get, new_id

PARTS = [bytes([number]) * MIB for number in range(3)]


class HeldHasher:
    """A hasher whose first update waits to be released."""

    def __init__(self):
        self.released = threading.Event()
        self.error = None
        self.chunks = []
        self._is_first = True

    def update(self, data):
        if self._is_first:
            self._is_first = False
            assert self.released.wait(30)
            if self.error is not None:
                raise self.error
        self.chunks.append(data)


class OverlapTests(TestCase):
    async def start(self, count, has_spare_threads=True):
        """Write parts, and wait until they are in the file, while the first one is still being hashed."""
        self.patch(ThreadRunner, "has_spare_threads", has_spare_threads)
        append, appended = StagedFile.append, DeferredQueue()

        def observed(file, chunks):
            append(file, chunks)
            reactor.callFromThread(appended.put, None)

        self.patch(StagedFile, "append", observed)
        self.root, self.id, self.hasher = new_folder(self), new_id(), HeldHasher()
        self.backend = make_local(self, self.root)
        self.addCleanup(self.hasher.released.set)
        staged = await self.backend.stage(self.id, None, [self.hasher])
        for part in PARTS[:count]:
            await staged.write(part)
            await appended.get()
        assert self.hasher.chunks == []
        return staged

    async def test_commit_waits_for_the_hash(self):
        staged = await self.start(2)
        await staged.write(b"end")
        committing = staged.commit()
        await self.backend.store(new_id(), b"a later commit")
        assert not committing.called
        self.hasher.released.set()
        whole = PARTS[0] + PARTS[1] + b"end"
        assert (await committing).sha256 == hashlib.sha256(whole).digest()
        assert b"".join(self.hasher.chunks) == whole == await get(self.backend, self.id)

    async def test_slow_hashing_pauses_the_writer(self):
        for count, has_spare_threads in ((2, True), (1, False)):
            staged = await self.start(count, has_spare_threads)
            writing = staged.write(PARTS[count])
            await self.backend.store(new_id(), b"a later job")
            assert not writing.called
            self.hasher.released.set()
            await writing
            await staged.commit()
            assert self.hasher.chunks == PARTS[: count + 1]

    async def test_failed_hash_commits_nothing(self):
        staged = await self.start(2)
        self.hasher.error = MemoryError()
        self.hasher.released.set()
        await self.assertFailure(staged.commit(), MemoryError)
        await self.assertFailure(self.backend.open(self.id), BlobMissing)
        assert files(self.root) == []

    async def test_abort_during_a_commit_that_waits_for_the_hash(self):
        staged = await self.start(1)
        committing = staged.commit()
        await self.backend.store(new_id(), b"a later job")
        aborting = staged.abort()
        self.hasher.released.set()
        await aborting
        assert (await committing).size == MIB
        assert await get(self.backend, self.id) == PARTS[0]


def test_batches_keep_their_order_if_the_later_thread_runs_first():
    jobs, hashed = [], []

    class Runner:
        def run(self, function):
            jobs.append(function)
            return Deferred()

    queue = HashQueue(hashed.append, Runner())
    queue.add([b"a", b"b"])
    queue.add([b"c"])
    for job in reversed(jobs):
        job()
    assert hashed == [b"a", b"b", b"c"]
