"""Blobs that are committed together."""

import errno
import resource
from collections.abc import Sequence
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredList, gatherResults
from twisted.trial.unittest import SynchronousTestCase, TestCase

from callfs.backends.localfs.commits import GroupCommitter
from callfs.backends.localfs.disk import NO_RECLAIMER, FreeSpace, no_space_error
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.staged_file import Disk, StagedFile
from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import Allocator
from callfs.errors import InsufficientStorage
from callfs.runtime.clock import system_clock
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.threads import ThreadRunner
from tests.backends.localfs.test_files import files
from tests.backends.support import new_folder, start_pool
from tests.contract.backends import new_id


class Whole:
    """
    Stands in for a file system that can be synchronised as a whole.

    :param steps: notes each synchronisation.
    """

    is_supported = True

    def __init__(self, steps: list[str]) -> None:
        self._steps = steps
        self.quick = self.succeeds = True

    def is_fast(self) -> bool:
        """As the test says."""
        return self.quick

    def sync(self, fd: int) -> bool:
        """As the test says."""
        self._steps.append("whole")
        return self.succeeds


class Room(FreeSpace):
    """
    Stands in for the account of a disk.

    :ivar room_bytes: what it has for blobs.
    :ivar reserved: what was reserved, in turn.
    """

    def __init__(self) -> None:
        super().__init__("/", 0, NO_RECLAIMER)
        self.room_bytes = 1 << 30
        self.reserved: list[int] = []

    def reserve(self, wanted_bytes: int) -> None:
        """As far as there is room."""
        if wanted_bytes > self.room_bytes:
            raise no_space_error()
        self.room_bytes -= wanted_bytes
        self.reserved.append(wanted_bytes)


class TogetherTests(TestCase):
    """Several blobs at once."""

    def setUp(self) -> None:
        self.root = new_folder(self)
        self.steps: list[str] = []
        folder_sync = DirectoryFsync(self.sync_folder)
        folders = BlobLayout(self.root, folder_sync)
        self.broken = ""
        self.space = Room()
        self.disk = Disk(folders, folder_sync, self.space, Allocator(), self.steps.append, system_clock)
        self.whole = Whole(self.steps)
        jobs = ThreadRunner(reactor, start_pool(self))  # type: ignore[arg-type]
        self.commits = GroupCommitter(reactor, jobs, self.whole)  # type: ignore[arg-type]

    def sync_folder(self, path: str) -> None:
        """Note it, or fail."""
        if path == self.broken:
            raise OSError(errno.EIO, "the disk fails", path)
        sync_directory(path)
        self.steps.append("folder")

    def commit(self, ids: Sequence[str]) -> list[Deferred[Any]]:
        """Begin to store a blob for each id, whose content is the id."""
        return [self.commits.commit(StagedFile(self.disk, each, 26, ()), [each.encode()]) for each in ids]

    def stored(self) -> dict[str, bytes]:
        """What is there, by id."""
        return {path.name: path.read_bytes() for path in (self.root / "blobs").rglob("*") if path.is_file()}

    async def test_the_bytes_come_before_the_names(self) -> None:
        """All bytes are on the disk before any has its name, and all names before any is reported."""
        ids = [new_id() for _ in range(3)]
        await gatherResults(self.commit(ids))
        assert self.stored() == {each: each.encode() for each in ids}
        assert files(self.root / "staging") == []
        begun, named = self.steps.index("blob.fsynced"), self.steps.index("blob.committed")
        bytes_steps, name_steps = self.steps[:begun], self.steps[begun:named]
        assert bytes_steps.count("blob.written") == 3
        assert bytes_steps[-1] == "whole"
        assert name_steps.count("blob.renamed") == 3
        # What the disk has in its cache, and whether the file system has failed, only an fsync settles.
        assert name_steps[-2:] == ["whole", "folder"]

    async def test_names_in_one_folder(self) -> None:
        """They are on the disk with a single fsync, before any of the blobs is reported."""
        await gatherResults(self.commit([new_id()[:-2] + "00"]))
        self.steps.clear()
        ids = [new_id()[:-2] + "00" for _ in range(5)]
        await gatherResults(self.commit(ids))
        assert self.stored().keys() > set(ids)
        named = self.steps[self.steps.index("blob.renamed") : self.steps.index("blob.committed")]
        assert named == ["blob.renamed", *["blob.fsynced", "blob.renamed"] * 4, "folder"]

    async def test_a_folder_that_fails(self) -> None:
        """None of the blobs whose names it has is stored; those in another one are."""
        lost, kept = ([new_id()[:-2] + end for _ in range(3)] for end in ("00", "11"))
        await gatherResults(self.commit([new_id()[:-2] + end for end in ("00", "11")]))
        before = self.stored()
        self.broken = str(self.root / "blobs" / "00")
        outcomes = await DeferredList(self.commit([*lost, *kept]), consumeErrors=True)
        assert [succeeded for succeeded, _ in outcomes] == [False] * 3 + [True] * 3
        assert self.stored() == before | {each: each.encode() for each in kept}

    async def test_room_for_all(self) -> None:
        """One question reserves it; where there isn't enough, those are stored that there is room for."""
        await gatherResults(self.commit([new_id() for _ in range(3)]))
        assert self.space.reserved == [3 * 26]
        before = self.stored()
        self.space.room_bytes = 2 * 26
        ids = [new_id() for _ in range(5)]
        outcomes = await DeferredList(self.commit(ids), consumeErrors=True)
        assert [succeeded for succeeded, _ in outcomes] == [True] * 2 + [False] * 3
        assert all(outcome.check(InsufficientStorage) for _, outcome in outcomes[2:])
        assert self.stored() == before | {each: each.encode() for each in ids[:2]}

    async def test_each_for_itself_where_the_whole_fails(self) -> None:
        """When something couldn't be written, each blob's own fsync tells whether it was of that."""
        self.whole.succeeds = False
        ids = [new_id() for _ in range(3)]
        await gatherResults(self.commit(ids))
        assert self.stored() == {each: each.encode() for each in ids}
        after = self.steps[len(self.steps) - self.steps[::-1].index("whole") :]
        assert after.count("folder") >= 3

    async def test_more_than_go_together(self) -> None:
        """Those that one commit doesn't take go with the next."""
        ids = [new_id() for _ in range(100)]
        await gatherResults(self.commit(ids))
        assert self.stored() == {each: each.encode() for each in ids}
        assert self.steps.count("whole") == 4

    async def test_one_that_fails(self) -> None:
        """What goes wrong with one blob leaves nothing of it, and the others are stored."""
        ids = [new_id() for _ in range(3)]
        await gatherResults(self.commit(ids[1:2]))
        outcomes = await DeferredList(self.commit(ids), consumeErrors=True)
        assert [succeeded for succeeded, _ in outcomes] == [True, False, True]
        assert outcomes[1][1].check(FileExistsError)
        assert self.stored() == {each: each.encode() for each in ids}
        assert files(self.root / "staging") == []

    async def test_while_much_waits_for_the_disk(self) -> None:
        """Then each blob is synchronised alone, however many there are."""
        self.whole.quick = False
        ids = [new_id() for _ in range(100)]
        await gatherResults(self.commit(ids))
        assert self.stored() == {each: each.encode() for each in ids}
        assert "whole" not in self.steps

    async def test_large_ones(self) -> None:
        """A blob that takes a while to write holds up no other."""
        large = [StagedFile(self.disk, new_id(), 300_000, ()) for _ in range(2)]
        await gatherResults([self.commits.commit(file, [bytes(150_000)] * 2) for file in large])
        assert {len(content) for content in self.stored().values()} == {300_000}
        assert "whole" not in self.steps


class WholeSyncTests(TestCase):
    """The file system as a whole."""

    def test_a_slow_one_rests(self) -> None:
        """After one that took long each file is synchronised alone for ten times as long."""
        seconds = iter([0.0, 1.0, 2.0, 2.5, 7.4, 7.6])
        whole = SyncfsFlusher(str(new_folder(self)), now_seconds=lambda: next(seconds))
        with open(new_folder(self) / "file", "wb") as file:
            assert whole.is_backoff_over()
            assert whole.sync(file.fileno())
        assert not whole.is_backoff_over()
        assert whole.is_backoff_over()

    def test_not_everywhere(self) -> None:
        """It isn't done in memory, nor where the system has no such call."""
        assert not SyncfsFlusher("/dev/shm").is_supported
        assert not SyncfsFlusher(str(new_folder(self)), enabled=False).is_supported


class UnknownLoadTests(SynchronousTestCase):
    """A system that doesn't say how much waits for its disks."""

    def test_out_of_descriptors(self) -> None:
        """Each blob is synchronised alone then; none waits for an answer that doesn't come."""
        whole = SyncfsFlusher("/")
        assert isinstance(whole.is_supported, bool)
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            is_quick = whole.is_fast()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert not is_quick
