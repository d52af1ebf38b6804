"""A test case with the file handles of an in-process engine."""

import os
import random

from callfs.backends.localfs.disk import NO_RECLAIMER, FreeSpace
from callfs.backends.localfs.scratch import ScratchSpace
from callfs.fs.handles.staged import BLOCK_BYTES, MEMORY_BYTES
from callfs.fs.handles.table import Handles, OpenMode
from callfs.runtime.threads import SynchronousRunner
from tests.support.engine import ALICE, EngineCase, read_all
from tests.support.procfs import open_files

EDIT = OpenMode.READ | OpenMode.WRITE
NEW = EDIT | OpenMode.CREATE | OpenMode.TRUNCATE
OVERWRITE = OpenMode.WRITE | OpenMode.CREATE
APPEND = OVERWRITE | OpenMode.APPEND
LARGE = random.Random(0).randbytes(3 * MEMORY_BYTES + 17)
MAX_SIZE = 100 * BLOCK_BYTES


class HandlesCase(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.space = FreeSpace(str(self.folder), 0, NO_RECLAIMER)
        self.handles = Handles(self.filesystem.context, ScratchSpace(self.space, SynchronousRunner()))
        self.results = []
        self.table = self.begin(ALICE)
        self.session = self.filesystem.session(ALICE)

    def begin(self, principal):
        return self.handles.begin(principal, MAX_SIZE, lambda path, _, error: self.results.append((path, error)))

    def scratch_files(self):
        return [name for name in open_files(os.getpid()) if str(self.folder) in name and "(deleted)" in name]

    def damage_scratch_file(self):
        """Flip a bit, and return the content that the file had."""
        descriptors = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
        (path,) = [it for it in descriptors if os.path.exists(it) and os.readlink(it) in self.scratch_files()]
        with open(path, "r+b") as scratch:
            stored = scratch.read()
            scratch.seek(100)
            scratch.write(bytes([stored[100] ^ 1]))
        return stored

    async def streaming(self, path):
        return await self.sending(path, LARGE)

    async def all_released(self):
        await self.handles.end(self.table)
        await self.nothing_left()
        assert not self.scratch_files()

    async def sending(self, path, data, mode=NEW, offset=0):
        handle = await self.table.open(path, mode)
        for start in range(0, len(data), 50_000):
            await handle.write(offset + start, data[start : start + 50_000])
        return handle

    async def send(self, *arguments):
        await self.table.close(await self.sending(*arguments))

    async def reconnect(self):
        await self.handles.end(self.table)
        self.table = self.begin(self.table.state.principal)

    async def interrupt(self, *arguments):
        await self.sending(*arguments)
        await self.reconnect()

    async def trash(self, principal=ALICE):
        history = self.filesystem.history
        items = (await history.list(principal, "/", recursive=True)).items
        return [
            (each.path, await read_all(await history.open(principal, each.path, each.version))) for each in items
        ]
