"""An upload is received, hashed and written at the same time."""

import hashlib
import queue
import threading

from twisted.internet import reactor
from twisted.internet.defer import DeferredQueue
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import BlobMissing
from callfs.backends.localfs.staged_file import StagedFile
from callfs.runtime.hash_queue import MAX_BATCHES
from tests.backends.localfs.test_files import files
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, get, new_id

PARTS = [bytes([number]) * MIB for number in range(MAX_BATCHES + 1)]


class HeldHasher:
    """A hasher whose first update waits to be released."""

    def __init__(self):
        self.released = threading.Event()
        self.error = None
        self.threads = queue.Queue()
        self.chunks = []
        self._is_first = True

    def update(self, data):
        if self._is_first:
            self._is_first = False
            self.threads.put(threading.current_thread())
            assert self.released.wait(30)
            if self.error is not None:
                raise self.error
        self.chunks.append(data)


class OverlapTests(TestCase):
    async def start(self, count):
        """Write parts, and wait until they are in the file, while the first one is still being hashed."""
        append, appended = StagedFile.write, DeferredQueue()

        def observed(file, chunks):
            append(file, chunks)
            reactor.callFromThread(appended.put, None)

        self.patch(StagedFile, "write", observed)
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
        """The limit drops to one buffer as soon as a second upload starts."""
        for count in (MAX_BATCHES, 1):
            staged = await self.start(count)
            if count == 1:
                await self.backend.stage(new_id())
            writing = staged.write(PARTS[count])
            await self.backend.store(new_id(), b"a later job")
            assert not writing.called
            self.hasher.released.set()
            await writing
            await staged.commit()
            assert self.hasher.chunks == PARTS[: count + 1]

    async def test_a_medium_blob_needs_one_job_unless_uploads_are_numerous(self):
        write, batches = StagedFile.write, []

        def observed(file, chunks):
            batches.append(sum(map(len, chunks)))
            write(file, chunks)

        self.patch(StagedFile, "write", observed)
        backend = make_local(self, new_folder(self))
        for others, expected in ((15, [MIB]), (16, [MIB // 4] * 4 + [0])):
            for _ in range(others):
                await backend.stage(new_id())
            staged = await backend.stage(new_id(), MIB)
            for _ in range(4):
                await staged.write(bytes(MIB // 4))
            await staged.commit()
            assert batches == expected
            batches.clear()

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

    async def test_the_thread_ends_with_the_upload(self):
        for ending in ("commit", "abort"):
            staged = await self.start(1)
            self.hasher.released.set()
            await getattr(staged, ending)()
            thread = self.hasher.threads.get(timeout=30)
            thread.join(30)
            assert not thread.is_alive()

    async def test_upload_when_the_system_refuses_a_thread(self):
        backend = make_local(self, new_folder(self))
        start, refused = threading.Thread.start, []

        def start_unless_hashing(thread):
            if thread.name == "callfs-hash" and not refused:
                refused.append(thread)
                raise RuntimeError("can't start new thread")
            start(thread)

        self.patch(threading.Thread, "start", start_unless_hashing)
        staged = await backend.stage(new_id())
        for part in PARTS:
            await staged.write(part)
        assert (await staged.commit()).sha256 == hashlib.sha256(b"".join(PARTS)).digest()
        assert refused
