"""Uploads that come in several requests, where something goes wrong or there is next to nothing to do."""

import hashlib
import os
from unittest import mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, DeferredQueue, gatherResults, succeed

from callfs.backends.interfaces import IBlobBackend
from callfs.errors import (
    BadRequest,
    ChecksumMismatch,
    FileNotFound,
    InsufficientStorage,
    InternalError,
    PermissionDenied,
    PreconditionFailed,
    RateLimited,
    ResourceLocked,
)
from callfs.fs.types import MoveRequest
from callfs.fs.uploads import unfinished
from callfs.fs.uploads.plan import Part, Progress, UploadPlan
from callfs.fs.uploads.unfinished import IDLE_SECONDS, UnfinishedUploads
from callfs.fs.write.spec import ExpectedDigest
from callfs.ids import new_blob_id
from callfs.metadata.commands import AttributeChanges
from callfs.model import Preconditions
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.support.damage import flip
from tests.support.disk_calls import DiskCalls
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase, outcome, settled, started
from tests.support.requesters import Visit
from tests.support.routes import MemoryBody

ONLY_NEW = Preconditions(if_none_match=("*",))


def plan(length: int, path: str = "") -> UploadPlan:
    """What Alice says of an upload; without a path it is a part."""
    return UploadPlan(user=ALICE.user, length=length, path=path, content_id="c" * 22)


class TestUploads(EngineCase):
    async def make_backend(self) -> IBlobBackend:
        """A real disk."""
        self.root = self.folder / "root"
        self.root.mkdir()
        self.local = make_local(self, self.root, self.now)
        return self.local

    def make_uploads(self) -> UnfinishedUploads:
        """Those on this disk."""
        self.filesystem = self.make_filesystem(upload_store=self.local.partial_uploads, metrics=Metrics())
        return self.filesystem.uploads

    def unfinished(self) -> set[str]:
        """The uploads that the disk has, by id."""
        return {path.name for path in (self.root / "uploads").iterdir() if path.suffix != ".log"} - {"results"}

    async def test_an_empty_part(self) -> None:
        """A part may have no bytes: clients divide small files, too."""
        uploads = self.make_uploads()
        part = await uploads.create(ALICE, plan(0))
        assert (part.offset, part.etag) == (0, None)
        joined = await uploads.concatenate(ALICE, plan(0, "/f"), [Part(part.id, 0)])
        assert joined.etag is not None
        assert await self.content("/f") == b""
        assert self.unfinished() == set()

    async def test_an_upload_whose_client_leaves_during_the_last_sync_spares_a_later_one(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(3, "/f"))
        content, syncing, synced = uploads._open[upload.id].content, Deferred(), Deferred()
        checkpoint = content.checkpoint

        async def sync_slowly():
            if not syncing.called:
                syncing.callback(None)
                await synced
            return await checkpoint()

        self.patch(content, "checkpoint", lambda: Deferred.fromCoroutine(sync_slowly()))
        visit = Visit(self.clock, lambda: uploads.receive(ALICE, upload.id, 0, MemoryBody(b"old")))
        await syncing
        visit.close()
        await self.advance(0.01)
        await self.put("/f", b"later")
        synced.callback(None)
        await self.refused(ResourceLocked, visit.done)
        assert await self.content("/f") == b"later"

    async def test_a_termination_outlasts_a_slow_sync_and_its_client(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(10, "/f"))
        content, syncing, synced = uploads._open[upload.id].content, Deferred(), Deferred()
        self.patch(content, "checkpoint", lambda: syncing.callback(None) or synced)
        query = started(uploads.progress(ALICE, upload.id))
        await syncing
        removal = started(uploads.remove(ALICE, upload.id))
        await self.advance(8)
        removal.cancel()
        await self.refused(CancelledError, removal)
        synced.callback(0)
        await query
        await self.filesystem.wait_for_background_tasks()
        assert (await uploads.unfinished(ALICE), self.unfinished()) == ([], set())

    async def test_damage_before_the_completion_gets_no_crc(self):
        uploads, half = self.make_uploads(), os.urandom(10_000)
        upload = await uploads.create(ALICE, plan(2 * len(half), "/f"))
        await uploads.receive(ALICE, upload.id, 0, MemoryBody(half))
        flip(self.root / "uploads" / upload.id, 0)
        await self.refused(ChecksumMismatch, uploads.receive(ALICE, upload.id, len(half), MemoryBody(half)))
        assert await self.store.get("/f") is None

    def allocated(self, upload_id):
        return (self.root / "uploads" / upload_id).stat().st_blocks * 512

    async def test_idle_upload_releases_its_space_and_can_be_resumed(self):
        uploads, half = self.make_uploads(), os.urandom(1 << 20)
        upload = await uploads.create(ALICE, plan(2 * len(half), "/f"))
        await self.advance(IDLE_SECONDS / 2)
        await uploads.receive(ALICE, upload.id, 0, MemoryBody(half))
        for expected in (2 * len(half), len(half)):
            await self.advance(IDLE_SECONDS)
            await self.filesystem.wait_for_background_tasks()
            assert self.allocated(upload.id) == expected
        await uploads.receive(ALICE, upload.id, len(half), MemoryBody(half))
        assert await self.content("/f") == half + half

    async def test_a_trickle_does_not_keep_the_space(self):
        """The space is released between two writes of the worker process that has the request."""
        uploads, writes = self.make_uploads(), DeferredQueue()

        class Body(MemoryBody):
            async def write_next(self, path, offset, _max_bytes):
                data = await writes.get()
                descriptor = os.open(path, os.O_WRONLY)
                try:
                    return os.pwrite(descriptor, data, offset)
                finally:
                    os.close(descriptor)

        upload = await uploads.create(ALICE, plan(1 << 20, "/f"))
        receiving = started(uploads.receive(ALICE, upload.id, 0, Body(b"", declared=False)))
        await settled(lambda: writes.waiting)
        await self.advance(IDLE_SECONDS)
        assert self.allocated(upload.id) == 1 << 20
        writes.put(b"first")
        await settled(lambda: self.allocated(upload.id) < 1 << 20)
        for data in (bytes((1 << 20) - 5), b""):
            writes.put(data)
        await receiving
        assert await self.content("/f") == b"first" + bytes((1 << 20) - 5)

    async def test_a_restart_releases_the_space(self):
        upload = await self.make_uploads().create(ALICE, plan(1 << 20, "/f"))
        await self.local.partial_uploads.load_unfinished()
        assert self.allocated(upload.id) == 0

    async def test_administrators_list_and_delete(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(3, "/f"))
        assert [await uploads.unfinished(user) for user in (ALICE, BOB, ADMIN)] == [[upload], [], []]
        assert await uploads.unfinished(ADMIN, of_everyone=True) == [upload]
        with pytest.raises(PermissionDenied):
            await uploads.unfinished(BOB, of_everyone=True)
        await self.refused(FileNotFound, uploads.remove(BOB, upload.id))
        await self.refused(FileNotFound, uploads.receive(ADMIN, upload.id, 0, MemoryBody(b"abc")))
        await uploads.remove(ADMIN, upload.id)
        assert self.unfinished() == set()

    async def test_uploads_end_with_their_user(self):
        uploads = self.make_uploads()
        await uploads.start()
        self.addCleanup(uploads.stop)
        await uploads.create(ALICE, plan(3, "/f"))
        kept = await uploads.create(BOB, replace(plan(3, "/g"), user=BOB.user))
        self.filesystem.replace_users([BOB], clean_up=True)
        await self.advance(1)
        await settled(lambda: self.unfinished() == {kept.id})

    async def test_concurrent_requests_cannot_exceed_the_limit(self):
        self.patch(unfinished, "MAX_OPEN_UPLOADS", 2)
        uploads = self.make_uploads()
        results = await gatherResults([started(outcome(uploads.create(ALICE, plan(3)))) for _ in range(4)])
        assert [type(result) for result in results] == [Progress, Progress, RateLimited, RateLimited]

    async def test_wrong_digest_is_refused(self):
        uploads = self.make_uploads()
        for algorithm in ("sha256", "sha512"):
            digest = ExpectedDigest(algorithm, hashlib.new(algorithm, b"other").digest())
            upload = await uploads.create(ALICE, replace(plan(3, "/f"), digests=(digest,)))
            await self.refused(ChecksumMismatch, uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc")))
            assert await self.store.get("/f") is None

    async def test_not_joined(self) -> None:
        """When the joined file can't be stored, its parts are left, and no second copy of their bytes."""
        uploads = self.make_uploads()
        part = await uploads.create(ALICE, plan(3))
        await uploads.receive(ALICE, part.id, 0, MemoryBody(b"abc"))
        await uploads.progress(ALICE, part.id)

        def fail(point: str) -> None:
            """The store can't be reached."""
            if point == "write.before_command":
                raise InternalError("not now")

        self.at_point = fail
        with pytest.raises(InternalError):
            await uploads.concatenate(ALICE, plan(3, "/f"), [Part(part.id, 3)])
        assert self.unfinished() == {part.id}

    async def test_not_understood(self) -> None:
        """What another version may understand is kept as long as any other upload, and goes then."""
        ids = [new_blob_id(self.now(), os.urandom) for _ in range(2)]
        for upload_id in ids:
            await self.local.partial_uploads.create(upload_id, b"no plan", 10)
        os.utime(self.root / "uploads" / f"{ids[0]}.log", (0, 0))
        uploads = self.make_uploads()
        await uploads.start()
        await uploads.stop()
        assert self.unfinished() == {ids[1]}
        assert len(self.flushLoggedErrors()) == 2

    async def test_private_directory_moved_during_the_upload(self):
        uploads = self.make_uploads()
        await self.filesystem.session(ALICE).create_directory("/d")
        await self.filesystem.session(ALICE).set_attributes("/d", AttributeChanges(mode=0o700))
        upload = await uploads.create(ALICE, plan(3, "/d/new/f"))
        await self.filesystem.session(ALICE).move(MoveRequest(source="/d", destination="/e"))
        await self.refused(PreconditionFailed, uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc")))
        assert await self.store.get("/d") is None

    async def test_stored_once(self) -> None:
        """A finished upload whose answer was lost isn't stored again over what came after it."""
        uploads = self.make_uploads()
        begun = await uploads.create(ALICE, plan(3, "/f"))

        def fail(point: str) -> None:
            """The process is interrupted behind the command."""
            if point == "write.after_command":
                raise InternalError("not now")

        self.at_point = fail
        with pytest.raises(InternalError):
            await uploads.receive(ALICE, begun.id, 0, MemoryBody(b"old"))
        self.at_point = lambda point: None
        assert await self.content("/f") == b"old"
        await self.put("/f", b"new")
        await self.refused(FileNotFound, uploads.progress(ALICE, begun.id))
        assert await self.content("/f") == b"new"

    async def test_a_small_upload_syncs_only_its_result(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, replace(plan(3, "/f"), preconditions=ONLY_NEW))
        with DiskCalls(self.root / "uploads") as calls:
            patched = await uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc"))
            posted = await uploads.create(ALICE, plan(3, "/g"), b"def")
        assert [name for kind, name in calls.seen if kind == "fsync"] == [
            name for each in (patched, posted) for name in (f"results/{each.id}.new", "results")
        ]
        assert (await self.content("/f"), await self.content("/g")) == (b"abc", b"def")
        assert (await uploads.progress(ALICE, posted.id)).etag == posted.etag

    async def test_an_interrupted_small_body_is_kept(self):
        class Body(MemoryBody):
            async def __anext__(self):
                if self.taken:
                    raise BadRequest("the connection was cut")
                return await super().__anext__()

        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(8, "/f"))
        checksum = ExpectedDigest("sha1", hashlib.sha1(b"abcdefgh", usedforsecurity=False).digest())
        await self.refused(
            ChecksumMismatch, uploads.receive(ALICE, upload.id, 0, MemoryBody(b"ABCDEFGH"), checksum)
        )
        for given, kept in ((checksum, 0), (None, 5)):
            await self.refused(BadRequest, uploads.receive(ALICE, upload.id, 0, Body(b"abcdefgh"), given))
            assert (await uploads.progress(ALICE, upload.id)).offset == kept
        await uploads.receive(ALICE, upload.id, 5, MemoryBody(b"fgh"))
        assert await self.content("/f") == b"abcdefgh"

    async def test_a_body_that_waited_behind_the_termination_is_not_published(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, replace(plan(3, "/f"), preconditions=ONLY_NEW))
        content, syncing, synced = uploads._open[upload.id].content, Deferred(), Deferred()
        self.patch(content, "checkpoint", lambda: succeed(0) if syncing.called else syncing.callback(0) or synced)
        query = started(uploads.progress(ALICE, upload.id))
        await syncing
        removal = started(uploads.remove(ALICE, upload.id))
        await self.advance(0.1)
        late = started(uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc")))
        await self.advance(0.1)
        synced.callback(0)
        await query
        await removal
        await self.refused(FileNotFound, late)
        assert await self.store.get("/f") is None

    async def test_few_uploads_are_published_from_memory_at_once(self):
        uploads, seen = self.make_uploads(), []
        self.patch(unfinished, "_MAX_COLLECTED", 1)
        self.at_point = lambda point: seen.append(uploads.may_collect(plan(3, "/g")))
        await uploads.create(ALICE, plan(3, "/f"), b"abc")
        assert (set(seen), uploads.may_collect(plan(3, "/g"))) == ({False}, True)

    def fail_once(self, error):
        errors = [error]

        def fail(point):
            if point == "write.body_complete" and errors:
                raise errors.pop()

        self.at_point = fail

    async def test_a_small_upload_outlasts_a_failed_publication(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(3, "/f"))
        self.fail_once(InternalError("not now"))
        await self.refused(InternalError, uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc")))
        assert [each.size for each in await self.local.partial_uploads.load_unfinished()] == [3]
        assert (await uploads.progress(ALICE, upload.id)).etag is not None
        assert await self.content("/f") == b"abc"

    async def test_a_small_upload_uses_its_reserved_space_on_a_full_disk(self):
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(3, "/f"))
        self.fail_once(InsufficientStorage("the disk is full"))
        await uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc"))
        assert await self.content("/f") == b"abc"

    async def test_a_failed_creation_with_content_leaves_nothing(self):
        uploads = self.make_uploads()
        self.fail_once(InternalError("not now"))
        await self.refused(InternalError, uploads.create(ALICE, plan(3, "/f"), b"abc"))
        assert (uploads.ids, self.unfinished(), await self.store.get("/f")) == ([], set(), None)

    async def test_correct_digest_is_accepted(self):
        uploads = self.make_uploads()
        digest = ExpectedDigest("sha512", hashlib.sha512(b"abc").digest())
        upload = await uploads.create(ALICE, replace(plan(3, "/f"), digests=(digest,)))
        await uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc"))
        assert await self.content("/f") == b"abc"

    async def test_damaged_data_is_not_copied(self):
        """Without hard links the data is copied, and must still match the digest of what was received."""
        uploads = self.make_uploads()
        upload = await uploads.create(ALICE, plan(6, "/f"))
        await uploads.receive(ALICE, upload.id, 0, MemoryBody(b"abc"))
        (self.root / "uploads" / upload.id).write_bytes(b"ABC")
        with mock.patch.object(os, "link", side_effect=PermissionError):
            await self.refused(ChecksumMismatch, uploads.receive(ALICE, upload.id, 3, MemoryBody(b"def")))
        assert await self.store.get("/f") is None

    async def test_part_of_another_user_is_refused(self):
        uploads = self.make_uploads()
        part = await uploads.create(ALICE, plan(3))
        await uploads.receive(ALICE, part.id, 0, MemoryBody(b"abc"))
        with pytest.raises(BadRequest):
            await uploads.part_as_blob(BOB, part.id)

    async def test_lock_token_of_another_user_is_refused_before_any_data(self):
        uploads = self.make_uploads()
        await self.put("/d/f")
        lock = (await self.filesystem.session(ALICE).lock("/d", 60, deep=True)).lock
        bobs = replace(plan(3, "/d/new"), user=BOB.user, preconditions=Preconditions(lock_tokens=(lock.token,)))
        await self.refused(PreconditionFailed, uploads.create(BOB, bobs))
