"""Multipart uploads: their parts, permissions, quotas and lifetime."""

import functools
from unittest import mock

from msgspec.structs import replace
from twisted.internet.defer import DeferredList, gatherResults

from callfs import paths
from callfs.errors import (
    BadRequest,
    FileNotFound,
    NotFound,
    PayloadTooLarge,
    PermissionDenied,
    PreconditionFailed,
    QuotaExceeded,
)
from callfs.fs.buckets.pages import KeyRange
from callfs.fs.uploads.plan import PARTIAL, Part, UploadPlan
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.commands import BeginImport, ImportRecords, Purge, PurgeReason, SetDirectory
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history.items import FIRM_PATH, UPLOADS
from callfs.model import NO_PRECONDITIONS, Level, Preconditions, Quota
from tests.contract.metadata_base import StoreTests, failure
from tests.contract.metadata_keys import ADMIN, ALICE, BOB, filesystem_over
from tests.support.engine import as_write, read_all, started, upload
from tests.support.routes import MemoryBody

DAY = 86_400
MAX_TOTAL = 1000


def fails(work, error):
    return failure(started(work), error)


class MultipartContract(StoreTests):
    @functools.cached_property
    def upload_filesystem(self):
        return filesystem_over(self)

    @property
    def uploads(self):
        return self.upload_filesystem.buckets.multipart

    async def begin_upload(self, path="/b/k", principal=ALICE):
        if await self.store.get("/b") is None:
            await self.apply(self.make.make_directory("/b"))
        return await self.uploads.begin(principal, path, UploadState(content_type="text/plain"), DAY)

    def add_part(self, begun, number, data, principal=ALICE, is_streamed=False, expiry=DAY):
        """A body in memory is checked only by the command, and a streamed one first by the file system."""
        content = upload(data, declared_size=len(data)) if is_streamed else as_write(data)
        return self.uploads.put_part(principal, begun, number, *content, MAX_TOTAL, expiry)

    async def complete_upload(self, begun, principal=ALICE, preconditions=NO_PRECONDITIONS, parts=None):
        parts = parts or await self.uploads.parts(begun)
        return await self.uploads.complete(principal, begun, parts, {}, preconditions)

    async def listed_uploads(self, principal=ALICE, after_id=None, **parameters):
        page = await self.uploads.page(principal, await self.existing("/b"), KeyRange(**parameters), after_id)
        return [each.id for _, each in page.entries] + page.common_prefixes

    async def test_resumable_uploads_are_appended_and_concatenated(self):
        shared, parts = self.upload_filesystem.shared_uploads, []
        own = {"user": ALICE.user, "content_id": "c" * 32, "length": 4}
        for data in (b"ab", b"cd"):
            begun = await shared.create(ALICE, UploadPlan(**own, path="", concat=PARTIAL, deferred=True))
            await shared.receive(ALICE, begun.id, 0, MemoryBody(data[:1]))
            await shared.receive(ALICE, begun.id, 1, MemoryBody(data[1:]), length=2)
            parts.append(Part(begun.id, 2))
        final = await shared.concatenate(ALICE, UploadPlan(**own, path="/f", concat="final;"), parts)
        assert await read_all(await self.upload_filesystem.session(ALICE).open("/f")) == b"abcd"
        assert (await shared.progress(ALICE, final.id)).etag == (await self.existing("/f")).etag
        assert await shared.unfinished(ALICE) == []

    async def test_an_upload_joins_its_latest_parts(self):
        begun = await self.begin_upload("/b/new/k")
        parts = [(10, b"-"), (2, b"first"), (10, b" third"), (9, b" second")]
        await gatherResults([started(self.add_part(begun, *each)) for each in parts[:2]])
        for number, data in parts[2:]:
            await self.add_part(begun, number, data, is_streamed=True)
        assert await self.listed_paths() == ["/b"]
        written = await self.complete_upload(begun)
        assert await read_all(await self.upload_filesystem.session(ALICE).open("/b/new/k")) == b"first second third"
        assert written.content_type == "text/plain"
        assert await self.uploads.result(ALICE, "/b/new/k", begun.id) == written
        assert await self.listed_uploads() == []
        await fails(self.add_part(begun, 1, b"late"), NotFound)
        assert await self.taken_apart() == 4
        assert await self.store.verify() == []

    async def test_the_first_uploads_of_a_store_race(self):
        await fails(self.uploads.begin(ALICE, "/missing/k", UploadState(), DAY), FileNotFound)
        await self.apply(self.make.make_directory("/b"))
        await gatherResults([started(self.begin_upload(f"/b/{number}")) for number in range(5)])
        assert len(await self.listed_uploads()) == 5

    async def test_an_upload_is_completed_or_aborted_but_not_both(self):
        for number in range(5):
            begun = await self.begin_upload(f"/b/{number}")
            await self.add_part(begun, 1, b"data")
            racing = [
                self.complete_upload(begun),
                self.complete_upload(begun),
                self.uploads.abort(ALICE, begun.path, begun.id),
            ]
            outcomes = await DeferredList(
                list(map(started, racing[number % 3 :] + racing[: number % 3])), False, False, True
            )
            assert sum(succeeded for succeeded, _ in outcomes) == 1
        await self.taken_apart()
        assert await self.store.verify() == []

    async def test_a_failed_completion_leaves_the_upload(self):
        begun = await self.begin_upload()
        listed = [await self.add_part(begun, 1, b"old")]
        await self.add_part(begun, 1, b"new")
        assert (await fails(self.complete_upload(begun, parts=listed), BadRequest)).details[
            "s3_code"
        ] == "InvalidPart"
        listed = await self.uploads.parts(begun)
        await self.add_part(begun, 1, b"new")
        await self.apply(self.make.create("/b/k"))
        await fails(
            self.complete_upload(begun, preconditions=Preconditions(if_none_match=("*",))), PreconditionFailed
        )
        assert (await self.complete_upload(begun, parts=listed)).size == 3

    async def test_the_parts_have_a_total_limit(self):
        begun = await self.begin_upload()
        for is_streamed in (False, True):
            await self.add_part(begun, 1, bytes(MAX_TOTAL), is_streamed=is_streamed)
            await fails(self.add_part(begun, 2, b"x", is_streamed=is_streamed), PayloadTooLarge)

    async def test_parts_count_once_against_quotas(self):
        alice = replace(ALICE, quota=Quota(bytes=100, files=1))
        await self.finish_counting()
        begun = await self.begin_upload(principal=alice)
        for number in (1, 1, 2):
            await self.add_part(begun, number, bytes(45), alice, is_streamed=True)
        for is_streamed in (False, True):
            await fails(self.add_part(begun, 3, bytes(11), alice, is_streamed), QuotaExceeded)
        # The command repeats the check, because other writes can use up the quota while a part arrives.
        with mock.patch("callfs.fs.buckets.parts.check_part", mock.AsyncMock()):
            await fails(self.add_part(begun, 3, bytes(11), alice), QuotaExceeded)
        await self.apply(SetDirectory(at=self.make.tick(), principal=ADMIN, path="/b", quota={"bytes": 95}))
        for is_streamed in (False, True):
            await fails(self.add_part(begun, 3, bytes(6), alice, is_streamed), QuotaExceeded)
        assert (await self.complete_upload(begun, alice)).size == 90
        await self.apply(SetDirectory(at=self.make.tick(), principal=ADMIN, path="/b", quota={"bytes": 100}))
        alice = replace(alice, quota=Quota(bytes=100, files=2))
        await self.add_part(await self.begin_upload("/b/other", alice), 1, bytes(10), alice)

    async def test_only_its_user_continues_an_upload(self):
        begun = await self.begin_upload()
        await self.add_part(begun, 1, b"data")
        for other in (BOB, ADMIN, ALICE.with_key("other", Level.APPEND), ALICE.with_key(None, Level.READ)):
            await fails(self.uploads.resume(other, "/b/k", begun.id), PermissionDenied)
            await fails(self.add_part(begun, 2, b"data", other), PermissionDenied)
        await fails(self.complete_upload(begun, BOB), PermissionDenied)
        await fails(self.uploads.resume(ALICE, "/b/other", begun.id), NotFound)
        await fails(self.uploads.resume(ALICE.with_key("k", scope="/c"), "/b/other", begun.id), PermissionDenied)
        await fails(self.uploads.resume(ALICE, "/b/k", "../../b"), NotFound)

    async def test_an_upload_needs_permission_on_its_object(self):
        begun = await self.begin_upload(principal=BOB)
        await self.add_part(begun, 1, b"data", BOB)
        await self.apply(self.make.create("/b/k"))
        await fails(self.begin_upload(principal=BOB), PermissionDenied)
        await fails(self.add_part(begun, 2, b"data", BOB), PermissionDenied)
        await fails(self.complete_upload(begun, BOB), PermissionDenied)
        await self.apply(self.make.change("/b", mode=0o700))
        await fails(self.begin_upload("/b/new", BOB), PermissionDenied)
        await self.uploads.abort(BOB, "/b/k", begun.id)

    async def test_the_result_of_an_upload_needs_read_permission(self):
        begun = await self.begin_upload()
        await self.add_part(begun, 1, b"data")
        await self.complete_upload(begun)
        await self.apply(self.make.change("/b/k", mode=0o600))
        assert await self.uploads.result(BOB, "/b/k", begun.id) is None

    async def test_listing_and_aborting_foreign_uploads_needs_write(self):
        key = ALICE.with_key("key", Level.APPEND)
        begun, own = await self.begin_upload(), await self.begin_upload(principal=key)
        assert await self.listed_uploads(key) == [own.id]
        for other in (BOB, key, ALICE.with_key("k", Level.READ), ALICE.with_key("k", scope="/b/elsewhere")):
            assert begun.id not in await self.listed_uploads(other)
            await fails(self.uploads.inspect(other, "/b/k", begun.id), PermissionDenied)
            await fails(self.uploads.abort(other, "/b/k", begun.id), PermissionDenied)
        await self.apply(
            SetAccess(at=self.make.tick(), principal=ADMIN, path="/b", grants={"user:bob": Level.WRITE})
        )
        assert await self.listed_uploads(BOB) == [begun.id, own.id]
        await self.uploads.abort(BOB, "/b/k", begun.id)
        await fails(self.uploads.abort(BOB, "/b/k", begun.id), NotFound)

    async def test_uploads_are_listed_by_key_and_age(self):
        a, a2, dash, _, _, z = [
            (await self.begin_upload(f"/b/{key}")).id for key in ("a", "a", "a-", "d/1", "d/2", "z")
        ]
        assert await self.listed_uploads(delimiter="/") == [a, a2, dash, z, "d/"]
        assert await self.listed_uploads(prefix="a", marker="a") == [dash]
        assert await self.listed_uploads(marker="a", after_id=a, limit=2) == [a2, dash]
        assert await self.listed_uploads(marker="d/\0", delimiter="/") == [z]
        assert await self.listed_uploads(prefix="\0") == await self.listed_uploads(prefix="a", marker="b") == []

    async def test_uploads_do_not_reappear_in_a_new_bucket(self):
        begun = await self.begin_upload()
        await self.add_part(begun, 1, b"data")
        await self.apply(self.make.remove("/b"))
        new = await self.begin_upload()
        assert await self.listed_uploads() == [new.id]
        await fails(self.add_part(begun, 1, b"data"), NotFound)
        await fails(self.complete_upload(begun), NotFound)

    async def test_the_uploads_of_a_removed_user_are_aborted(self):
        kept, _ = await self.begin_upload(), await self.begin_upload(principal=BOB)
        await self.upload_filesystem.buckets.unfinished.remove_of_user("bob")
        assert await self.listed_uploads(ADMIN) == [kept.id]

    async def test_an_idle_upload_expires(self):
        begun = await self.begin_upload()
        await self.add_part(begun, 1, b"data", expiry=3 * DAY)
        for days, reason, left in ((0, "early", 1), (2, "expired", 1), (4, "expired", 0)):
            at, path = self.make.now + days * DAY * 10**6, paths.join(FIRM_PATH, begun.id)
            await self.apply(Purge(at=at, paths=(path,), garbage_not_before_at=at, reason=PurgeReason(reason)))
            assert len(await self.listed_uploads()) == left

    async def test_an_import_restores_uploads(self):
        begun = await self.begin_upload()
        await self.add_part(begun, 1, b"data")
        for path in ("/f", ""):
            plan = UploadPlan(user=ALICE.user, length=1, path=path, content_id="c" * 32)
            await self.upload_filesystem.shared_uploads.create(ALICE, plan)
        records, target = [], await self.open_store()
        await self.store.export(records.extend)
        await target.apply(BeginImport(at=0, import_id="import"))
        await target.apply(ImportRecords(at=0, import_id="import", records=tuple(records)))
        imported, original = await UPLOADS.read_page(target), await UPLOADS.read_page(self.store)
        assert len(original) == 3
        assert [(each.name, each.value) for each in imported] == [(each.name, each.value) for each in original]
