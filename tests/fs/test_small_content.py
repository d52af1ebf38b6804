"""Small files, whose bytes are in the metadata store."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest
from twisted.internet.defer import CancelledError

from callfs.errors import (
    ContentLost,
    ContentMoved,
    FileNotFound,
    InsufficientStorage,
    OutcomeUnknown,
    PayloadTooLarge,
    PeerUnavailable,
    PermissionDenied,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import WriteSpec
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding, FindingKind
from callfs.jobs.redundancy.scans import scan_replicas
from callfs.model import INLINE, Inode, LocalPlacement, S3Placement
from callfs.storage.settings import EngineSettings
from tests.fs import test_write_in_memory
from tests.fs.test_write_in_memory import at_hand
from tests.support.engine import (
    ALICE,
    BOB,
    NODE,
    EngineCase,
    Feed,
    SteppedBackend,
    chunks,
    read_all,
    redeem,
    started,
    upload,
)
from tests.support.memory_backend import MemoryBackend

LIMIT = 16
SMALL, LARGE = b"s" * LIMIT, b"l" * (LIMIT + 1)
HERE = LocalPlacement(NODE)


class SmallContentCase(EngineCase):
    """A file system that keeps up to 16 bytes in the metadata store, with a disk and a bucket."""

    async def setUp(self) -> None:
        self.has_room = True
        self.s3 = SteppedBackend(MemoryBackend(now=self.now, name="s3"))
        await super().setUp()

    def make_filesystem(self, **changes: Any) -> Filesystem:
        """With small content."""
        settings = {"instance_id": NODE, "inline_max_size": LIMIT, **changes.pop("settings", {})}
        return super().make_filesystem(
            backends={"localfs": self.backend, "s3": self.s3},
            settings=EngineSettings(**settings),
            has_inline_space=lambda: self.has_room,
            **changes,
        )

    async def file(self, path: str) -> Inode:
        """What is at a path."""
        return await self.filesystem.session(ALICE).stat(path)

    async def place(self, path: str) -> object:
        """Where the bytes of a file are."""
        blob = (await self.file(path)).blob
        assert blob is not None
        return blob.placement

    async def no_blobs(self) -> None:
        """Check that no backend has anything."""
        await self.nothing_left()
        assert await self.blob_ids() == await self.s3.inner.list_blobs() == []


class TestPlaces(SmallContentCase):
    async def test_new_files(self) -> None:
        """Content up to the limit makes no blob and takes no lock, whether its length is known or not."""
        for number, data in enumerate((b"", b"x", SMALL)):
            for create_only in (True, False):
                for name, (_, source) in (
                    ("known", upload(data, declared_size=len(data))),
                    ("unknown", upload(data)),
                    ("at-hand", at_hand(data)),
                ):
                    path = f"/{create_only}/{name}-{number}"
                    written = await self.filesystem.session(ALICE).write(
                        path, WriteSpec(create_only=create_only), source
                    )
                    assert written.inode.blob.placement == INLINE
                    assert await self.content(path) == data
        assert self.locks.steps.passed["acquire"] == 0
        assert self.kicks == 0
        assert self.metrics.of["file", "create", "inline"] == 18
        assert self.metrics.of["file", "read", "inline"] == 18
        await self.no_blobs()

    async def test_longer_ones(self) -> None:
        """One byte more makes a blob, also where that is noticed late."""
        bodies = {
            "/known": upload(LARGE, declared_size=len(LARGE)),
            "/unknown": upload(LARGE),
            "/late": upload(chunks(SMALL, b"x", b"y" * 100)),
            "/at-hand": at_hand(LARGE),
        }
        for path, body in bodies.items():
            await self.filesystem.session(ALICE).write(path, *body)
            assert await self.place(path) == HERE
        assert await self.content("/late") == SMALL + b"x" + b"y" * 100
        assert await self.content("/unknown") == LARGE
        await self.nothing_left()

    async def test_a_file_that_grows_and_shrinks(self) -> None:
        """It becomes a blob on the default backend when it outgrows the limit, and stays one from then on."""
        for write in (upload, at_hand):
            path = f"/{write.__name__}"
            first = await self.filesystem.session(ALICE).write(path, *write(SMALL))
            for data, place in ((b"small", INLINE), (LARGE, HERE), (b"small", HERE), (b"", HERE)):
                written = await self.filesystem.session(ALICE).write(path, *write(data))
                assert (written.created, written.inode.id) == (False, first.inode.id)
                assert written.inode.blob.placement == place
                assert await self.content(path) == data

    async def test_default_backend(self) -> None:
        """Where new files go to S3, what outgrows the limit goes there."""
        self.filesystem = self.make_filesystem(settings={"default_backend": "s3"})
        for write in (upload, at_hand):
            await self.filesystem.session(ALICE).write("/f", *write(SMALL))
            assert await self.place("/f") == INLINE
            await self.filesystem.session(ALICE).write("/f", *write(LARGE))
            assert await self.place("/f") == S3Placement()
            await self.filesystem.session(ALICE).remove("/f")

    async def test_backend_of_the_request(self) -> None:
        """It is obeyed, for a new file and for one that was in the store."""
        for backend, place in (("localfs", HERE), ("s3", S3Placement())):
            for write in (upload, at_hand):
                await self.filesystem.session(ALICE).write("/old", *write(b"x"))
                assert await self.place("/old") == INLINE
                for path in ("/old", "/new"):
                    await self.filesystem.session(ALICE).write(path, *write(b"y", backend=backend))
                    assert await self.place(path) == place
                    assert await self.content(path) == b"y"
                    await self.filesystem.session(ALICE).remove(path)

    async def test_no_room(self) -> None:
        """While the disk of the metadata is nearly full small files are blobs, also those that weren't."""
        await self.put("/f", b"old")
        self.has_room = False
        for path in ("/f", "/g"):
            await self.put(path, b"new")
            assert await self.place(path) == HERE
            assert await self.content(path) == b"new"

    async def test_second_copies(self) -> None:
        """Small content has none, and doesn't wait for any; a blob that takes its place has one."""
        settings = {"replica_backend": "s3", "require_replica_success": True}
        self.filesystem = self.make_filesystem(settings=settings)
        await self.put("/f", SMALL)
        await self.filesystem.session(ALICE).write("/g", *at_hand(SMALL))
        scan = await scan_replicas(self.filesystem.context, queue=True)
        assert (scan.files, scan.lacking, scan.queued) == (2, 0, 0)
        await self.no_blobs()
        await self.put("/f", LARGE)
        blob = (await self.file("/f")).blob
        assert blob is not None
        assert [copy.placement for copy in blob.copies()] == [HERE, S3Placement()]


class TestRefusals(test_write_in_memory.TestRefusals):
    """Small content is refused as all other is."""

    def make_filesystem(self, **changes: Any) -> Filesystem:
        """With small content."""
        return super().make_filesystem(settings=EngineSettings(instance_id=NODE, inline_max_size=LIMIT), **changes)

    async def test_no_room(self) -> None:
        """A full disk of the metadata is said to be full, unless there is a better reason; nothing is changed."""
        for error, principal in ((PermissionDenied, BOB), (InsufficientStorage, ALICE)):
            self.store.steps.fail("PutFile", InsufficientStorage("full"))
            await self.refused(error, self.filesystem.session(principal).write("/f", *at_hand(b"new")))
        assert await self.content("/f") == b"old"

    async def test_locked(self) -> None:
        """A lock that somebody else has is nothing to wait for."""
        (lease,) = await self.locks.inner.acquire(("/f",), 0)
        await self.filesystem.session(ALICE).write("/f", *at_hand(b"new"))
        assert await self.content("/f") == b"new"
        await lease.release()


class TestWriting(SmallContentCase):
    async def test_broken_off(self) -> None:
        """A body that doesn't come to its end changes nothing."""
        await self.put("/f", b"old")
        await self.refused(PeerUnavailable, self.put("/f", chunks(b"n", PeerUnavailable("gone"))))  # type: ignore[arg-type]
        await self.refused(PayloadTooLarge, self.put("/f", b"newer", max_size=4))
        assert await self.content("/f") == b"old"
        await self.no_blobs()

    async def test_client_gone(self) -> None:
        """One that goes before the end of the body interrupts the write, later it doesn't."""
        feed = Feed()
        write = started(self.filesystem.session(ALICE).write("/early", *upload(feed)))
        feed.give(b"x")
        await self.idle()
        write.cancel()
        await self.refused(CancelledError, write)
        await self.refused(FileNotFound, self.filesystem.session(ALICE).stat("/early"))
        self.store.steps.hold("PutFile")
        write = started(self.put("/late", b"content"))
        await self.idle()
        write.cancel()
        await self.refused(CancelledError, write)
        self.store.steps.release("PutFile")
        await self.filesystem.wait_for_background_tasks()
        assert await self.content("/late") == b"content"
        await self.no_blobs()

    async def test_outcome_unknown(self) -> None:
        """A command that may have happened isn't repeated."""
        self.store.steps.fail("PutFile", OutcomeUnknown("lost"))
        await self.refused(OutcomeUnknown, self.filesystem.session(ALICE).write("/f", *at_hand(b"new")))
        assert self.store.steps.passed["PutFile"] == 1

    async def test_became_a_blob_meanwhile(self) -> None:
        """Small content follows a file that has outgrown the limit while it was on its way."""
        for write in (upload, at_hand):
            await self.put("/f", b"old")
            self.store.steps.hold("PutFile")
            arrival = self.store.steps.arrival("PutFile")
            writing = started(self.filesystem.session(ALICE).write("/f", *write(b"new")))
            await arrival
            await self.make_filesystem(metadata=self.store.inner).session(ALICE).write("/f", *upload(LARGE))
            self.store.steps.release("PutFile")
            await writing
            assert await self.place("/f") == HERE
            assert await self.content("/f") == b"new"
            await self.filesystem.session(ALICE).remove("/f")

    async def test_was_removed_meanwhile(self) -> None:
        """What a blob's file said when the command came needn't be true any more."""
        for write in (upload, at_hand):
            self.store.steps.fail("PutFile", ContentMoved("it was a blob"))
            await self.filesystem.session(ALICE).write("/f", *write(b"new"))
            assert await self.content("/f") == b"new"
            await self.filesystem.session(ALICE).remove("/f")


class TestReading(SmallContentCase):
    async def setUp(self) -> None:
        await super().setUp()
        await self.put("/f", b"old")

    async def test_keeps_what_it_opened(self) -> None:
        """A reader ends on the content that it began with."""
        opened = await self.filesystem.session(BOB).open("/f")
        await self.put("/f", b"new")
        assert opened.reader.size == 3
        assert opened.reader.fileno() is None
        assert await opened.reader.read(1, 100) == b"ld"
        assert await read_all(opened) == b"old"

    async def test_replaced_before_the_first_byte(self) -> None:
        """Content that went while it was looked up: the new one is served."""
        for new in (b"new", LARGE):
            link = await self.filesystem.links.issue(ALICE, "/f", 60)
            self.store.steps.hold("get_content")
            arrival = self.store.steps.arrival("get_content")
            opening = started(redeem(self.filesystem, link.token))
            await arrival
            await self.put("/f", new)
            self.store.steps.release("get_content")
            assert await read_all(await opening) == new

    async def test_lost(self) -> None:
        """A file whose bytes the store hasn't can't be read, and is reported as lost; the check finds it."""
        await self.put("/g", b"other")
        with closing(sqlite3.connect(self.folder / "metadata.sqlite3")) as database, database:
            database.execute("DELETE FROM contents WHERE data = ?", (b"old",))
            database.execute("UPDATE contents SET data = ?", (b"OTHER",))
        await self.refused(ContentLost, self.filesystem.session(ALICE).open("/f"))
        assert self.metrics.of["error", "engine", "blob_missing"] == 1
        check = ConsistencyCheck(metadata=self.store, backends={}, instance_id=NODE, now=self.now)
        findings = {each.path: each.kind async for each in check.check_files() if isinstance(each, Finding)}
        assert findings == {"/f": FindingKind.MISSING_BLOB, "/g": FindingKind.WRONG_CHECKSUM}

    async def test_links(self) -> None:
        """A link brings the bytes, once."""
        link = await self.filesystem.links.issue(ALICE, "/f", 60)
        assert await read_all(await redeem(self.filesystem, link.token)) == b"old"


class TestCopies(SmallContentCase):
    async def test_copied(self) -> None:
        """Small files and their copies are in the store, whatever the source was; unless a backend is asked for."""
        await self.put("/inline", b"small")
        await self.put("/blob", b"small", backend="localfs")
        await self.put("/large", LARGE)
        for source in ("/inline", "/blob"):
            for backend, place in ((None, INLINE), ("localfs", HERE), ("s3", S3Placement())):
                copy = await self.filesystem.session(ALICE).copy_file(
                    source, "/copy", WriteSpec(create_only=True, backend=backend)
                )
                assert copy.inode.blob.placement == place
                assert await self.content("/copy") == b"small"
                await self.filesystem.session(ALICE).remove("/copy")
        await self.filesystem.session(ALICE).copy_file("/large", "/inline", WriteSpec())
        assert (await self.place("/inline"), await self.content("/inline")) == (HERE, LARGE)
        await self.filesystem.session(ALICE).copy_file("/blob", "/large", WriteSpec())
        assert (await self.place("/large"), await self.content("/large")) == (HERE, b"small")

    async def test_relocated(self) -> None:
        """A PATCH takes the bytes out of the store, of a file and of a whole folder; the rest of a file stays."""
        for number in range(3):
            await self.put(f"/d/{number}", b"x%d" % number)
        before = await self.file("/d/0")
        for backend, place in (("localfs", HERE), ("s3", S3Placement())):
            await self.filesystem.session(ALICE).move(MoveRequest(source="/d", destination="/d", backend=backend))
            for number in range(3):
                assert await self.place(f"/d/{number}") == place
                assert await self.content(f"/d/{number}") == b"x%d" % number
        assert (await self.file("/d/0")).etag == before.etag

    async def test_moved_and_removed(self) -> None:
        """Names change without the bytes; they go with their names."""
        await self.put("/d/f", b"bytes")
        await self.filesystem.session(ALICE).move(MoveRequest(source="/d", destination="/e"))
        assert await self.content("/e/f") == b"bytes"
        await self.filesystem.session(ALICE).remove("/e", recursive=True)
        with pytest.raises(FileNotFound):
            await self.content("/e/f")
        await self.no_blobs()
