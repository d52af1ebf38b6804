"""The resumable uploads that any node can continue: races, interruptions, quotas and permissions."""

import hashlib
from unittest import mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    ChecksumMismatch,
    Conflict,
    FileNotFound,
    MetadataUnavailable,
    NotFound,
    OutcomeUnknown,
    PayloadTooLarge,
    PermissionDenied,
    PreconditionFailed,
    QuotaExceeded,
    ResourceLocked,
    ServiceUnavailable,
)
from callfs.fs.uploads import appending, claims
from callfs.fs.uploads.plan import Part, UploadPlan
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest
from callfs.jobs.maintenance.expiry import Expiry
from callfs.jobs.maintenance.fsck_repair import remove_lost_file
from callfs.jobs.maintenance.upload_results import delete_expired_results
from callfs.metadata.buckets.multipart import CLAIMS, MAX_PARTS, Claim, PutPart, upload_path
from callfs.metadata.commands import WriteRecords
from callfs.metadata.quotas import Totals, with_quota
from callfs.model import Level, Preconditions, Quota
from callfs.storage.context import never_rewound
from callfs.storage.display import former_path
from callfs.tokens import TokenLimits
from tests.fs.test_early_refusal import DAVE, AllowanceCase
from tests.support.engine import ADMIN, ALICE, BOB, DAY_SECONDS, EngineCase, Feed, started


def plan(length, path="/f", **options):
    return UploadPlan(user=ALICE.user, length=length, path=path, content_id="c" * 32, **options)


def body(*pieces, is_complete=True):
    feed = Feed()
    feed.declared_length = None
    for piece in pieces:
        feed.give(piece)
    if is_complete:
        feed.give(None)
    return feed


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize("length", [10 << 30, 100 << 30, 5 << 40])
def test_the_smallest_parts_fit_the_limit(length, is_deferred):
    number = 0
    while length > 0:
        number += 1
        length -= appending.min_part_bytes(number, length, is_deferred)
    assert number <= MAX_PARTS


def test_a_token_reaches_only_the_uploads_that_it_could_have_sent():
    token = TokenLimits(path="/", ops=("create", "replace"), expires_at=0, max_size=1, sub="eve")
    eve, own = replace(ALICE.with_key("key"), token=token), plan(1, key_id="key", sub="eve")
    assert own.is_open_to(eve, None)
    assert not replace(own, headers={"content-encoding": "gzip"}).is_open_to(eve, None)  # as 0.6.0 accepted it
    assert own.may_delete_for(eve, own)
    assert not replace(own, user="bob").may_delete_for(eve, own)
    assert not own.may_delete_for(ALICE.with_key("other", Level.APPEND), own)


def test_a_token_without_a_sub_displaces_no_upload_outside_its_path():
    token = TokenLimits(path="/eve/", ops=("create", "replace"), expires_at=0, max_size=1)
    eve, own = replace(ALICE.with_key("key"), token=token), plan(1, "/eve/f", key_id="key", sub="")
    assert own.may_delete_for(eve, own)
    assert not replace(own, path="/bob/f").may_delete_for(eve, own)


class TestSharedUploads(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.patch(appending, "MIN_JOINED_BYTES", 3)
        self.patch(appending, "CHECKPOINT_BYTES", 4)
        self.uploads, self.elsewhere = self.filesystem.shared_uploads, self.make_filesystem().shared_uploads
        self.id = (await self.uploads.create(ALICE, plan(10))).id

    def add(self, offset, *pieces, **options):
        return self.uploads.receive(ALICE, self.id, offset, body(*pieces), **options)

    async def stalled(self, *pieces):
        """Start a request that waits for more than these pieces. Return it and its body."""
        feed = body(*pieces, is_complete=False)
        request = started(self.uploads.receive(ALICE, self.id, 0, feed))
        await self.idle()
        return request, feed

    async def sizes(self):
        item = await self.store.get(upload_path(self.id))
        return [part.size for part in await self.store.list_children(item.id)]

    async def test_a_long_request_is_split_and_a_short_part_grows(self):
        await self.add(0, b"01", b"234")
        assert await self.sizes() == [4, 1]
        await self.add(5, b"56")
        await self.add(7, b"7")
        assert await self.sizes() == [4, 3, 1]
        assert (await self.add(8, b"89")).etag
        assert await self.content("/f") == b"0123456789"

    async def test_a_request_with_a_checksum_is_atomic(self):
        await self.add(0, b"0")
        checksum = ExpectedDigest("sha512", hashlib.sha512(b"123456").digest())
        await self.refused(ChecksumMismatch, self.add(1, b"1234", b"5x", checksum=checksum))
        await self.refused(ChecksumMismatch, self.add(1, checksum=checksum))
        await self.refused(BadRequest, self.add(1, b"1234", b"5", BadRequest("cut"), checksum=checksum))
        assert await self.sizes() == [1]
        await self.add(1, b"1234", b"56", checksum=checksum)
        assert await self.sizes() == [7]

    async def test_only_an_interruption_keeps_the_bytes(self):
        await self.refused(AuthenticationFailed, self.add(0, b"x", AuthenticationFailed("revoked")))
        await self.refused(PayloadTooLarge, self.add(0, b"x", bytes(10)))
        request, _ = await self.stalled(b"0")
        request.cancel()
        await self.refused(CancelledError, request)
        await self.refused(BadRequest, self.add(1, b"1", BadRequest("cut")))
        assert await self.sizes() == [2]

    async def test_a_stale_request_on_another_node_changes_nothing(self):
        request, feed = await self.stalled(b"xxx")
        await self.elsewhere.receive(ALICE, self.id, 0, body(b"01"))
        feed.give(None)
        await self.refused(Conflict, request)
        await self.add(2, b"23456789")
        assert await self.content("/f") == b"0123456789"

    async def test_a_stale_request_cannot_exceed_a_new_length(self):
        self.id = (await self.uploads.create(ALICE, plan(100, deferred=True))).id
        request, feed = await self.stalled(b"xxx")
        await self.elsewhere.receive(ALICE, self.id, 0, body(), length=2)
        feed.give(None)
        await self.refused(PayloadTooLarge, request)

    async def test_two_nodes_complete_the_same_upload(self):
        self.store.steps.hold("CompleteUpload")
        first = started(self.add(0, bytes(10)))
        await self.idle()
        second = started(self.elsewhere.progress(ALICE, self.id))
        await self.idle()
        self.store.steps.release("CompleteUpload")
        assert (await first).etag == (await second).etag == (await self.store.get("/f")).etag

    async def test_only_one_node_joins_a_large_upload(self):
        self.patch(claims, "MIN_CLAIMED_BYTES", 10)
        self.store.steps.hold("CompleteUpload")
        first = started(self.add(0, bytes(10)))
        for _ in range(4):
            await self.advance(claims.CLAIM_SECONDS / 3)
            await self.refused(ResourceLocked, self.elsewhere.progress(ALICE, self.id))
        assert len(await self.blob_ids()) == 4  # three parts and one file
        self.store.steps.release("CompleteUpload")
        assert (await first).etag
        assert await CLAIMS.read(self.store, self.id) is None

    async def test_the_claim_of_a_crashed_node_expires(self):
        self.patch(claims, "MIN_CLAIMED_BYTES", 10)
        writes = tuple(CLAIMS.create(name, Claim(self.now())) for name in (self.id, "abandoned"))
        await self.store.apply(WriteRecords(at=self.now(), lock="claims", writes=writes))
        await self.refused(ResourceLocked, self.add(0, bytes(10)))
        await self.advance(claims.CLAIM_SECONDS)
        assert (await self.uploads.progress(ALICE, self.id)).etag
        await self.advance(DAY_SECONDS)
        await delete_expired_results(self.store, self.now(), lambda: False)
        assert await CLAIMS.read_page(self.store) == []

    async def test_the_full_offset_is_reported_only_once_the_file_exists(self):
        self.store.steps.fail("CompleteUpload", MetadataUnavailable("down"), MetadataUnavailable("down"))
        await self.refused(MetadataUnavailable, self.add(0, bytes(10)))
        await self.refused(ResourceLocked, self.elsewhere.progress(ALICE, self.id))
        assert (await self.elsewhere.progress(ALICE, self.id)).offset == 10
        assert await self.content("/f") == bytes(10)

    async def test_an_unknown_outcome_does_not_overwrite_a_later_write(self):
        self.store.steps.fail("applied CompleteUpload", OutcomeUnknown("lost"))
        await self.refused(OutcomeUnknown, self.add(0, bytes(10)))
        await self.put("/f", b"later")
        await self.refused(FileNotFound, self.elsewhere.progress(ALICE, self.id))
        assert await self.content("/f") == b"later"

    async def test_nobody_else_can_use_or_interrupt_an_upload(self):
        request, feed = await self.stalled(bytes(10))
        for other in (BOB, ADMIN, replace(ALICE, level=Level.READ), replace(ALICE, scope="/other")):
            await self.refused(FileNotFound, self.uploads.progress(other, self.id))
            assert await self.uploads.unfinished(other) == []
        assert await self.uploads.unfinished(BOB, of_everyone=True) == []
        await self.refused(FileNotFound, self.uploads.remove(BOB, self.id))
        feed.give(None)
        assert (await request).etag
        await self.refused(FileNotFound, self.uploads.progress(BOB, self.id))

    async def test_a_part_needs_the_permission_to_write(self):
        await self.put("/f", b"bob's", BOB)
        await self.refused(PermissionDenied, self.add(0, b"x"))

    async def test_the_permission_is_checked_again_when_a_part_is_committed(self):
        request, feed = await self.stalled(b"x")
        await self.put("/f", b"bob's", BOB)
        feed.give(None)
        await self.refused(PermissionDenied, request)
        assert await self.sizes() == []

    async def test_the_store_refuses_a_part_for_another_user_or_path(self):
        with mock.patch.object(self.store, "apply", wraps=self.store.apply) as apply:
            await self.add(0, b"x")
        (part,) = (call.args[0] for call in apply.call_args_list if isinstance(call.args[0], PutPart))
        for changes in ({"object_path": "/g"}, {"object_path": "/", "principal": BOB}):
            await self.refused(NotFound, self.store.apply(replace(part, offset=1, **changes)))

    async def test_uploads_and_results_expire(self):
        idle = await self.uploads.create(ALICE, plan(5, "/idle"))
        await self.add(0, bytes(10))
        expiry = Expiry(self.store, self.now, self.now, self.clock, 0, lambda: None, lambda: False, never_rewound)

        async def clean_up_after(days):
            await self.advance(days * DAY_SECONDS)
            await delete_expired_results(self.store, self.now(), lambda: False)
            await self.filesystem.buckets.unfinished.remove_orphans()
            await expiry.run()

        await clean_up_after(0.9)
        for upload_id, days in ((self.id, 0.2), (idle.id, 6)):
            await self.uploads.progress(ALICE, upload_id)
            await clean_up_after(days)
            await self.refused(FileNotFound, self.uploads.progress(ALICE, upload_id))

    async def test_a_body_that_is_too_long_does_not_complete_the_upload(self):
        await self.refused(PayloadTooLarge, self.add(0, bytes(10), b"x"))
        assert await self.sizes() == [4, 4]

    async def first_part(self):
        return await self.store.get(f"{upload_path(self.id)}/00001")

    async def test_a_purged_part_ends_the_upload(self):
        await self.add(0, bytes(5))
        await remove_lost_file(self.store, await self.first_part(), "/f", self.now())
        await self.refused(FileNotFound, self.uploads.progress(ALICE, self.id))
        assert await self.uploads.unfinished(ALICE) == []

    async def test_a_part_that_is_lost_at_the_completion(self):
        await self.add(0, bytes(8))
        await self.backend.inner.delete((await self.first_part()).blob.id)
        await self.refused(FileNotFound, self.add(8, b"89"))

    async def test_refused_plaintext_is_not_an_offset_mismatch(self):
        refusal = Conflict("encryption is disabled", s3_code="InvalidBucketState")
        self.patch(Publisher, "check_encryption", mock.AsyncMock(side_effect=refusal))
        await self.refused(PreconditionFailed, self.add(0, b"0"))

    async def test_a_concatenation_with_an_unknown_outcome(self):
        self.id = (await self.uploads.create(ALICE, plan(2, "", concat="partial"))).id
        await self.add(0, b"01")
        assert (
            await former_path(self.store, (await self.first_part()).path) == "part of an upload to /partial-upload"
        )
        self.store.steps.fail("applied CompleteUpload", OutcomeUnknown("lost"))
        assert (await self.uploads.concatenate(ALICE, plan(2, concat="final;x"), [Part(self.id, 2)])).etag
        assert await self.content("/f") == b"01"

    async def test_a_quota_omits_the_uploads_of_other_directories(self):
        await self.put("/a/b/old")
        for path in ("/a/b/f", "/a/c/f", "/c/b/f"):
            await self.uploads.receive(ALICE, (await self.uploads.create(ALICE, plan(2, path))).id, 0, body(b"0"))
        *ancestors, directory = await self.store.get_chain("/a/b")
        chain = (*ancestors, with_quota(directory, Quota(bytes=100)))
        assert await self.filesystem.buckets.unfinished.reserved("/a/b/new", chain, "") == {"/a/b": Totals(1, 1)}

    async def test_stopping_keeps_the_bytes(self):
        request, _ = await self.stalled(b"01")
        self.uploads.stop_appending()
        await self.refused(ServiceUnavailable, request)
        assert await self.sizes() == [2]

    async def test_a_token_continues_the_upload_of_its_sub_under_another_key(self):
        token = TokenLimits(path="/", ops=("create",), expires_at=0, max_size=1, sub="eve")
        old, new = (replace(ALICE.with_key(key_id, Level.APPEND), token=token) for key_id in ("old", "new"))
        upload = await self.uploads.create(old, plan(1, "/g", preconditions=Preconditions(if_none_match=("*",))))
        assert await self.uploads.peek(new, upload.id)
        assert await self.uploads.peek(old, upload.id)


class TestQuotas(AllowanceCase):
    user = replace(DAVE, quota=Quota(bytes=100))

    async def setUp(self):
        await super().setUp()
        self.context.users.replace([ADMIN, self.user])
        self.uploads = self.filesystem.shared_uploads

    async def begun(self, path, size):
        """Return the ID of an upload of unknown length that has ``size`` bytes."""
        planned = replace(plan(1000, path, deferred=True), user=self.user.user, content_id=f"{size:032x}")
        upload = await self.uploads.create(self.user, planned)
        await self.uploads.receive(self.user, upload.id, 0, body(bytes(size)))
        return upload.id

    def finish(self, upload_id, size):
        return self.uploads.receive(self.user, upload_id, size, body(), length=size)

    async def test_concurrent_overwrites_count_only_their_growth(self):
        for path in ("/a", "/b"):
            await self.put(path, bytes(45), self.user)
        ids = [await self.begun(path, 48) for path in ("/a", "/b")]
        await self.refused(QuotaExceeded, self.begun("/a", 5))
        await self.refused(QuotaExceeded, self.put("/c", bytes(5), self.user))
        await self.put("/c", bytes(4), self.user)
        for upload_id in ids:
            assert (await self.finish(upload_id, 48)).etag

    async def test_a_visitor_holds_only_the_bytes_that_arrived(self):
        def planned(length, path, **options):
            return replace(plan(length, path, **options), user=self.user.user)

        def send(offset, size, is_declared=True):
            feed = body(bytes(size))
            feed.declared_length = size if is_declared else None
            return self.uploads.receive(self.user, visitors.id, offset, feed)

        visitors = await self.uploads.create(self.user, planned(90, "", sub="link", concat="partial"))
        await send(0, 10)
        await self.refused(QuotaExceeded, self.uploads.create(self.user, planned(91, "/a")))
        await self.uploads.create(self.user, planned(80, "/a"))
        await self.refused(QuotaExceeded, send(10, 11))
        await self.refused(QuotaExceeded, send(10, 11, is_declared=False))
        await send(10, 10)

    async def test_a_completion_is_refused_before_the_join(self):
        await self.put("/a", bytes(60), self.user)
        upload_id = await self.begun("/a", 90)
        self.context.users.replace([ADMIN, replace(self.user, quota=Quota(bytes=80))])
        self.store.steps.fail("CompleteUpload", AssertionError("the parts were joined"))
        await self.refused(QuotaExceeded, self.finish(upload_id, 90))
        assert "quota" in (await self.refused(ResourceLocked, self.uploads.progress(self.user, upload_id))).message

    async def test_fresh_history_is_limited_as_for_a_put(self):
        await self.put("/a", bytes(90), self.user)
        await self.finish(await self.begun("/a", 91), 91)
        await self.refused(QuotaExceeded, self.put("/a", bytes(92), self.user))
        await self.refused(QuotaExceeded, self.finish(await self.begun("/a", 92), 92))

    async def test_only_the_users_own_uploads_reserve_their_quota(self):
        await self.uploads.create(ADMIN, replace(plan(60, "/a"), user=ADMIN.user))
        own = replace(plan(60, "/b"), user=self.user.user)
        await self.uploads.create(self.user, own)
        await self.refused(QuotaExceeded, self.uploads.create(self.user, replace(own, path="/c")))

    async def test_another_users_unfinished_overwrite_frees_nothing(self):
        await self.put("/a", bytes(90), self.user)
        upload = await self.uploads.create(ADMIN, replace(plan(60, "/a"), user=ADMIN.user))
        await self.uploads.receive(ADMIN, upload.id, 0, body(bytes(50)))
        await self.refused(QuotaExceeded, self.put("/b", bytes(20), self.user))
