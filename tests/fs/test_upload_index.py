"""A customer's requests do not visit the unfinished uploads of others, and the running sums stay exact."""

import random
import sys
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred

from callfs import paths
from callfs.errors import Conflict, QuotaExceeded, RateLimited
from callfs.fs import leftovers, quotas, upload_limits
from callfs.fs.buckets.summary import bucket_usage
from callfs.fs.erase.destroy import abort_uploads
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.policies import PolicyChange
from callfs.fs.types import MoveRequest
from callfs.fs.upload_index import UploadIndex
from callfs.fs.upload_limits import Uploader
from callfs.fs.uploads import shared
from callfs.fs.uploads.reservations import LocalSummary
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.history.items import UPLOADS
from callfs.metadata.quotas import Totals, user_account
from callfs.model import Quota
from callfs.telemetry.metrics import Metrics
from callfs.tokens import TokenLimits
from tests.backends.support import make_local
from tests.fs.test_shared_uploads import body, plan
from tests.support.engine import ADMIN, ALICE, BOB, DAY_SECONDS, EngineCase, started, upload

FEW, MANY = 40, 160
LARGE = 10**6


def test_the_sums_follow_every_change():
    def claim(each):
        return Totals(1, each.claimed_bytes)

    chance, index, uploads = random.Random(1), UploadIndex(), {}
    directories = ["/", "/a", "/ab", "/a/b", *("/d" * depth for depth in (7, 8, 9, 10))]
    for step in range(3000):
        upload_id, user = str(chance.randrange(200)), chance.choice("xy")
        if step % 1000 > 700 or chance.random() < 0.1:
            for each in (upload_id, *list(uploads)[:1]):
                index.discard(each)
                uploads.pop(each, None)
        else:
            place = chance.choice([*directories, *(paths.join(each, "f") for each in directories)])
            uploads[upload_id] = LocalSummary(upload_id, Uploader(user, None), place, None, False, step)
            index.put(uploads[upload_id])
        directory, ignored, user = (
            chance.choice(directories),
            str(chance.randrange(200)),
            chance.choice([user, None]),
        )
        own = [each for each in uploads.values() if user in (None, each.uploader.user)]
        below = [each for each in own if each.place.startswith(paths.subtree_start(directory))]
        expected = sum((claim(each) for each in below if each.id != ignored), Totals())
        assert index.total(claim, directory, user and user_account(user), [ignored]) == expected
        assert set(index.within(directory, user)) == {
            each for each in own if paths.is_within(each.place, directory)
        }


def test_a_refusal_looks_up_only_the_keys_of_its_user():
    index, asked = UploadIndex(), []
    for number in range(MANY):
        index.put(LocalSummary(f"own{number}", Uploader("x", None), "/f", "present", False, 1))
    for number in range(FEW):
        index.put(LocalSummary(f"other{number}", Uploader("y", None), "/f", f"key{number}", False, 1))
    index.put(LocalSummary("left", Uploader("x", None), "/f", "ended", False, 1))

    async def is_abandoned(key_id):
        asked.append(key_id)
        return key_id in ("ended", "key0")

    def found(user):
        uploads = []
        started(index.maybe_abandoned("/", user, is_abandoned)).addCallback(uploads.extend)
        return {each.id for each in uploads}

    assert found("x") == {"left"}
    assert sorted(asked) == ["ended", "present"]
    assert found(None) == {"left", "other0"}
    index.discard("left")
    assert (found("x"), found(None), found("z")) == (set(), {"other0"}, set())


class TestCustomers(EngineCase):
    async def make_backend(self):
        (root := self.folder / "root").mkdir()
        self.local = make_local(self, root, self.now)
        return self.local

    async def setUp(self):
        await super().setUp()
        self.node = self.make_filesystem(
            upload_store=self.clock.watch(self.local.partial_uploads), metrics=Metrics()
        )
        self.multipart, self.user = self.node.buckets.multipart, ALICE
        await self.put("/app/eve/file", b"")

    async def limit(self, path, size):
        await self.node.policies.change(ADMIN, path, PolicyChange(quota={"bytes": size}))

    def customer(self, sub):
        expires_at = self.now() + 10**12
        token = TokenLimits(
            path="/app/", ops=("create", "replace"), expires_at=expires_at, max_size=2 * LARGE, sub=sub
        )
        return replace(self.user, token=token)

    async def begin(self, service, sub, size=10, name="film"):
        return await service.create(self.customer(sub), plan(size, f"/app/{sub}/{name}", sub=sub))

    async def begin_s3(self, name, size=10, bucket="app", principal=ALICE):
        begun = await self.multipart.begin(principal, f"/{bucket}/{name}/film", UploadState(), DAY_SECONDS)
        await self.multipart.put_part(principal, begun, 1, *upload(bytes(size)), sys.maxsize, DAY_SECONDS)
        return begun

    @contextmanager
    def counting(self):
        """Count the uploads that are read from the store, and the lines of the file system that run."""
        cost = {"reads": 0, "lines": 0}

        def trace(frame, event, _):
            cost["lines"] += event == "line"
            return trace if frame.f_globals.get("__name__", "").startswith("callfs.fs.") else None

        inner, previous = self.store.inner, sys.gettrace()
        with (
            patch.object(UPLOADS, "decode", wraps=UPLOADS.decode) as decode,
            patch.object(inner, "get", wraps=inner.get) as get,
        ):
            sys.settrace(trace)
            try:
                yield cost
            finally:
                sys.settrace(previous)
        cost["reads"] = get.call_count + sum(len(each.args[0]) for each in decode.call_args_list)

    async def check_constant(self, add_other, work):
        costs = []
        for numbers in (range(FEW), range(FEW, MANY)):
            for number in numbers:
                await add_other(f"other{number}")
            await work()  # catches up with the others
            with self.counting() as cost:
                await work()
            costs.append(cost)
        few, many = costs
        assert many["reads"] <= few["reads"]
        assert many["lines"] - few["lines"] < MANY - FEW

    async def check_tus(self, service, with_full_quota=True):
        self.patch(upload_limits, "MAX_UPLOADS_PER_SUB", 2)

        async def work():
            eve = self.customer("eve")
            if with_full_quota:
                await self.refused(QuotaExceeded, self.begin(service, "eve", LARGE))
            begun = [await self.begin(service, "eve", name=name) for name in "ab"]
            await self.refused(RateLimited, self.begin(service, "eve", name="c"))
            await service.receive(eve, begun[0].id, 0, body(bytes(5)))
            assert {each.id for each in await service.unfinished(eve)} == {each.id for each in begun}
            await bucket_usage(self.node.context, ALICE, "/app/eve", 10)
            for each in begun:
                await service.remove(eve, each.id)

        await self.check_constant(partial(self.begin, service), work)
        await self.refused(QuotaExceeded, self.begin(service, "eve", LARGE - 10 * MANY + 1))
        await self.begin(service, "eve", LARGE - 10 * MANY)

    async def test_local_uploads_under_a_total_quota(self):
        await self.limit("/app", LARGE)
        await self.check_tus(self.node.uploads)

    async def test_shared_uploads_under_a_total_quota(self):
        await self.limit("/app", LARGE)
        await self.check_tus(self.node.shared_uploads)

    def limit_user(self):
        self.user = replace(ALICE, quota=Quota(bytes=LARGE))
        self.trust_principals()

    def trust_principals(self):
        async def current(principal):
            return principal

        self.patch(self.node.context.users, "current", current)

    async def test_local_uploads_under_a_user_quota(self):
        self.limit_user()
        await self.check_tus(self.node.uploads)

    async def test_shared_uploads_under_a_user_quota(self):
        self.limit_user()
        # At this quota's limit, each of the user's uploads is asked whether it replaces a file.
        await self.check_tus(self.node.shared_uploads, with_full_quota=False)

    async def test_s3_uploads(self):
        await self.limit("/app", 10_000)
        await self.limit("/app/eve", 20_000)

        async def work():
            await self.begin_s3("eve")
            await self.refused(QuotaExceeded, self.begin_s3("eve", 10_000))
            assert await bucket_usage(self.node.context, ALICE, "/app/eve", 10) == (Totals(1, 10), True)
            assert await self.node.buckets.unfinished.list(BOB) == []
            await abort_uploads(self.node.context, "/app/eve", None)

        await self.check_constant(self.begin_s3, work)
        await self.refused(QuotaExceeded, self.begin_s3("eve", 10_000 - 10 * MANY + 1))
        await self.begin_s3("eve", 10_000 - 10 * MANY)

    async def test_s3_uploads_count_in_a_renamed_bucket(self):
        await self.limit("/app/eve", 20)
        await self.begin_s3("eve")
        await self.node.session(ADMIN).move(MoveRequest(source="/app", destination="/renamed"))
        await self.refused(QuotaExceeded, self.begin_s3("eve", 11, "renamed"))
        await self.put("/app/eve/file", b"")
        await self.limit("/app/eve", 20)
        await self.begin_s3("eve", 20)

    async def leave_orphan(self, size=10):
        await self.put("/old/file", b"")
        await self.begin_s3("eve", size, "old")
        with patch.object(UnfinishedMultipart, "remove_orphans"):  # as if the node had crashed
            await self.node.session(ADMIN).move(MoveRequest(source="/old", destination="/app/old"))

    def abandon(self):
        """Return a principal whose uploads count as abandoned."""

        async def is_abandoned(_, key_id):
            return key_id == "ended"

        self.trust_principals()
        self.patch(leftovers.Endings, "is_abandoned", is_abandoned)
        return replace(self.user, key_id="ended")

    @contextmanager
    def overtaken(self, owner, name="make_room"):
        """Let a parallel request with the same refusal make room first."""
        make_room, results = getattr(owner, name), []

        async def after_another(*args, **options):
            if not results:
                results.append(await make_room(*args, **options))
            return await make_room(*args, **options)

        with patch.object(owner, name, after_another):
            yield
        assert results == [True]

    async def test_the_uploads_of_a_former_bucket_do_not_fill_the_root(self):
        await self.limit("/", 20)
        await self.leave_orphan()
        await self.begin_s3("eve", 20)

    async def test_a_part_fits_after_another_has_removed_an_orphan(self):
        await self.limit("/", 20)
        await self.leave_orphan()
        with self.overtaken(leftovers):
            await self.begin_s3("eve", 20)

    async def test_a_part_fits_after_another_has_removed_an_abandoned_upload(self):
        await self.limit("/app", 20)
        await self.begin_s3("bob", principal=self.abandon())
        with self.overtaken(leftovers):
            await self.begin_s3("eve", 20)

    async def test_a_local_upload_fits_after_another_has_removed_an_abandoned_one(self):
        await self.limit("/app", 20)
        uploads = self.node.uploads
        await uploads.create(self.abandon(), plan(10, "/app/bob/film"))
        with self.overtaken(uploads, "_make_room"):
            await uploads.create(ALICE, plan(20, "/app/eve/film"))

    async def test_a_shared_upload_fits_after_another_has_removed_a_superseded_one(self):
        await self.limit("/app", 20)
        await self.begin(self.node.shared_uploads, "eve")
        with self.overtaken(shared):
            await self.begin(self.node.shared_uploads, "eve", 20)

    async def test_a_commit_fits_after_another_has_removed_an_abandoned_upload(self):
        self.limit_user()

        async def after_admission():
            await self.begin_s3("bob", LARGE - 10, principal=self.abandon())
            yield bytes(20)

        with self.overtaken(quotas):
            await self.node.session(self.user).write("/app/eve/new", *upload(after_admission()))

    async def check_orphan_and_abandoned(self, orphan_bytes):
        await self.limit("/", 20)
        await self.leave_orphan(orphan_bytes)
        await self.begin_s3("bob", principal=self.abandon())
        begun = await self.begin_s3("eve", 20)
        assert [each.id for each in await self.node.buckets.unfinished.list(ADMIN, True)] == [begun.id]

    async def test_an_abandoned_upload_makes_way_after_an_orphan(self):
        await self.check_orphan_and_abandoned(10)

    async def test_an_abandoned_upload_makes_way_after_an_empty_orphan(self):
        await self.check_orphan_and_abandoned(0)

    async def test_an_abandoned_upload_makes_way_after_another_part_has_removed_an_orphan(self):
        with self.overtaken(leftovers):
            await self.check_orphan_and_abandoned(10)

    async def test_an_abandoned_upload_stays_if_an_orphan_makes_enough_room(self):
        await self.limit("/", 20)
        kept = await self.begin_s3("bob", principal=self.abandon())
        await self.leave_orphan()
        begun = await self.begin_s3("eve")
        assert {each.id for each in await self.node.buckets.unfinished.list(ADMIN, True)} == {kept.id, begun.id}

    async def test_parts_that_the_root_refuses(self):
        await self.limit("/", 10_000)

        async def work():
            await self.refused(QuotaExceeded, self.begin_s3("eve", 10_000))
            await abort_uploads(self.node.context, "/app/eve", None)

        await self.check_constant(self.begin_s3, work)

    async def check_late_chunk(self, resume):
        """A request is cancelled during a write and again during its last sync. Both reach the disk later."""
        await self.limit("/app", 20)
        uploads, writing = self.node.uploads, Deferred()
        growing = await uploads.create(ALICE, plan(1000, "/app/bob/film", deferred=True))
        content = uploads._open[growing.id].content
        with patch.object(content, "write", lambda *_: writing.callback(None) or Deferred()):
            request = started(uploads.receive(ALICE, growing.id, 0, body(bytes(5))))
            await writing
            await content.checkpoint()  # lets the request reach its wait
        with patch.object(content, "checkpoint", Deferred):
            request.cancel()
            request.cancel()
        await self.refused(CancelledError, request)
        await uploads.remove(ALICE, (await self.begin(uploads, "eve", 20)).id)
        await content.write(bytes(5))
        await resume(growing.id)
        await self.refused(QuotaExceeded, self.begin(uploads, "eve", 16))
        await self.begin(uploads, "eve", 15)

    async def test_a_query_claims_the_chunk_of_a_cancelled_request(self):
        await self.check_late_chunk(partial(self.node.uploads.progress, ALICE))

    async def test_a_request_at_an_old_offset_claims_the_chunk_of_a_cancelled_one(self):
        await self.check_late_chunk(
            lambda upload_id: self.refused(Conflict, self.node.uploads.receive(ALICE, upload_id, 0, body(b"x")))
        )

    async def test_an_upload_of_unknown_length_claims_what_it_has_received(self):
        await self.limit("/app", 10 * FEW + 20)
        uploads = self.node.uploads
        for number in range(FEW):
            await self.begin(uploads, f"other{number}")
        growing = await uploads.create(ALICE, plan(1000, "/app/bob/film", deferred=True))
        for offset, length, free in ((0, None, 15), (5, None, 10), (10, 18, 2)):
            await uploads.receive(ALICE, growing.id, offset, body(bytes(5)), length=length)
            await self.refused(QuotaExceeded, self.begin(uploads, "eve", free + 1))
            await uploads.remove(ALICE, (await self.begin(uploads, "eve", free)).id)
