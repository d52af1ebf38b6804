"""However a credential ends, its locks end, and its unfinished uploads make way for other work."""

import sys

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from callfs.errors import QuotaExceeded, RateLimited, ResourceLocked
from callfs.fs.accounts.keys import SESSION_SECONDS
from callfs.fs.leftovers import Endings, make_room, release_locks
from callfs.fs.uploads.plan import UploadPlan
from callfs.jobs.leftovers import INTERVAL_SECONDS, LeftoversJob
from callfs.metadata.accounts import USERS
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.commands import SetDirectory, WriteRecords
from callfs.metadata.short_lived import FAILED_REPLACEMENTS
from callfs.model import Level, Preconditions, Principal, Quota
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.fs.test_accounts import AccountCase
from tests.support.engine import ADMIN, as_write, upload
from tests.support.routes import MemoryBody

TOO_MANY = RateLimited("too many uploads", 1)
WEEK = 7 * 86_400
ALL = {"lock", "multipart", "shared", "local"}


class TestLeftovers(AccountCase):
    async def make_backend(self):
        (self.folder / "root").mkdir()
        self.local = make_local(self, self.folder / "root", self.now)
        return self.local

    async def setUp(self):
        await super().setUp()
        self.node = self.make_filesystem(
            upload_store=self.clock.watch(self.local.partial_uploads), metrics=Metrics()
        )
        self.user = (await self.accounts.add("dora")).user
        await self.put("/share/file", principal=ADMIN)
        await self.filesystem.grants.change(ADMIN, "/share", {"user:dora": Level.WRITE})
        await self.hold(await self.accounts.keys.create("alice"), "/share/other")
        self.is_disk_low = False
        job = LeftoversJob(self.node.context, self.node, lambda: succeed(self.is_disk_low))
        self.job = job.job
        job.startService()
        self.addCleanup(job.stopService)

    async def hold(self, credential, path="/share/file"):
        principal, node = await self.sign_in(credential.token), self.node
        await self.put(path, principal=principal)
        plan = UploadPlan(user=principal.user, length=3, path=path, content_id="c" * 22)
        self.resumable = [
            (each, (await each.create(principal, plan)).id) for each in (node.uploads, node.shared_uploads)
        ]
        self.multipart = await node.buckets.multipart.begin(principal, path, UploadState(), WEEK)
        self.lock = (await node.session(principal).lock(path, WEEK)).lock
        assert await self.held(path) == ALL
        return credential.id

    async def held(self, path="/share/file"):
        node = self.node
        found = {
            "lock": await node.locks(path),
            "multipart": await node.buckets.unfinished.list(ADMIN, of_everyone=True),
            "shared": [each.plan for each in await node.shared_uploads.unfinished(ADMIN, of_everyone=True)],
            "local": [each.plan for each in await node.uploads.unfinished(ADMIN, of_everyone=True)],
        }
        return {kind for kind, items in found.items() if any(each.path == path for each in items)}

    async def key(self, **limits):
        return await self.hold(await self.accounts.keys.create("dora", **limits))

    async def session(self):
        return await self.hold(await self.accounts.keys.create_session("dora", self.user, root_tag=None))

    async def check_released(self):
        await self.put("/share/file", principal=ADMIN)
        await self.advance(INTERVAL_SECONDS)
        assert await self.held() == ALL - {"lock"}
        self.is_disk_low = True
        await self.job.run()
        self.is_disk_low = False
        assert (await self.held(), await self.held("/share/other")) == ({"multipart", "shared"}, ALL)
        for is_left in (True, True, False):
            assert await make_room(self.node.context, TOO_MANY, Principal("dora")) == is_left

    async def test_revoking_and_signing_out(self):
        for credential in (self.key, self.session):
            key_id = await credential()
            await self.refused(ResourceLocked, self.put("/share/file", principal=ADMIN))
            await self.done(self.accounts.keys.revoke(key_id))
            await self.check_released()

    async def test_revoking_all_and_signing_out_everywhere(self):
        for credential, end in (
            (self.key, self.accounts.keys.revoke_all),
            (self.session, self.accounts.sessions.end_all),
        ):
            await credential()
            await self.done(end("dora", None))
            await self.check_released()

    async def test_disabling(self):
        await self.key()
        await self.set("dora", is_disabled=True)
        await self.check_released()

    async def test_removing(self):
        await self.session()
        await self.done(self.accounts.remove("dora"))
        assert "lock" not in await self.held()

    async def test_expiry(self):
        for credential in (lambda: self.key(seconds=SESSION_SECONDS), self.session):
            await credential()
            await self.advance(SESSION_SECONDS + 1)
            await self.advance(INTERVAL_SECONDS)
            await self.check_released()

    async def new_principal(self, user="dora"):
        return await self.sign_in((await self.accounts.keys.create(user)).token)

    async def add_part(self, principal, multipart=None, number=1, size=60):
        service = self.node.buckets.multipart
        multipart = multipart or await service.begin(principal, "/share/file", UploadState(), WEEK)
        await service.put_part(principal, multipart, number, *upload(bytes(size)), sys.maxsize, WEEK)
        return multipart

    async def test_uploads_make_way_for_a_write_that_the_quota_would_refuse(self):
        await self.set("dora", quota=Quota(bytes=100))
        node, new = self.node, await self.new_principal()
        plan = UploadPlan(user="dora", length=60, path="/share/new", content_id="c" * 22)
        for hold, work in (
            (self.add_part, lambda key: node.session(key).write("/share/new", *as_write(bytes(60)))),
            (self.add_part, lambda key: node.session(key).write("/share/new", *upload(bytes(60)))),
            (self.add_part, self.add_part),
            (self.add_part, lambda key: node.shared_uploads.create(key, plan)),
            (
                lambda key: node.uploads.create(key, replace(plan, path="/share/old")),
                lambda key: node.uploads.create(key, plan),
            ),
        ):
            await hold(old := await self.new_principal())
            await self.refused(QuotaExceeded, work(new))
            await self.done(self.accounts.keys.revoke(old.key_id))
            await work(new)
            await self.put("/share/new", b"", ADMIN)
            await self.done(self.accounts.keys.revoke(new.key_id))
            new = await self.new_principal()
        assert await self.held("/share/other") == ALL

    async def test_only_an_idle_upload_makes_way_for_another_of_its_path(self):
        await self.set("dora", quota=Quota(bytes=100))
        laptop, phone = await self.new_principal(), await self.new_principal()
        plan = UploadPlan(user="dora", length=60, path="/share/new", content_id="c" * 22)
        for uploads in (self.node.uploads, self.node.shared_uploads):
            first, is_reading, may_end = await uploads.create(laptop, plan), Deferred(), Deferred()

            class Slow(MemoryBody):
                async def __aiter__(self, is_reading=is_reading, may_end=may_end):
                    is_reading.callback(None)
                    await may_end
                    yield b"x"

            request = Deferred.fromCoroutine(uploads.receive(laptop, first.id, 0, Slow(b"x")))
            await is_reading
            await self.refused(QuotaExceeded, uploads.create(phone, plan))
            may_end.callback(None)
            await request
            second = await uploads.create(phone, plan)
            assert [each.id for each in await uploads.unfinished(phone)] == [second.id]
            await uploads.remove(phone, second.id)

    async def test_an_upload_that_cannot_be_stored_supersedes_no_other(self):
        await self.set("dora", quota=Quota(bytes=100))
        dora = await self.new_principal()
        for uploads, path in ((self.node.uploads, "/share/a"), (self.node.shared_uploads, "/share/b")):
            plan = UploadPlan(user="dora", length=40, path=path, content_id="c" * 22)
            replacing = await uploads.create(dora, plan)
            await uploads.create(dora, replace(plan, preconditions=Preconditions(if_none_match=("*",))))
            await self.put(path, principal=ADMIN)
            new = await uploads.create(dora, replace(plan, path="/share/new"))
            assert {each.id for each in await uploads.unfinished(dora)} == {replacing.id, new.id}
            for each in (replacing, new):
                await uploads.remove(dora, each.id)

    async def test_the_received_part_of_a_superseded_upload_makes_way_if_that_suffices(self):
        await self.set("dora", quota=Quota(bytes=70))
        dora = await self.new_principal()
        plan = UploadPlan(user="dora", length=60, path="/share/new", content_id="c" * 22)
        for uploads in (self.node.uploads, self.node.shared_uploads):
            first = await uploads.create(dora, plan)
            await uploads.receive(dora, first.id, 0, MemoryBody(bytes(50)))
            await self.refused(QuotaExceeded, uploads.create(dora, replace(plan, length=71)))
            assert [each.id for each in await uploads.unfinished(dora)] == [first.id]
            second = await uploads.create(dora, replace(plan, length=70))
            await uploads.remove(dora, second.id)

    async def test_an_upload_is_not_given_up_for_one_that_a_second_quota_refuses(self):
        await self.set("dora", quota=Quota(bytes=110))
        await self.put("/share/limited/file", principal=ADMIN)
        limit = SetDirectory(at=self.now(), principal=ADMIN, path="/share/limited", quota={"bytes": 100})
        await self.store.apply(limit)
        dora = await self.new_principal()
        plan = UploadPlan(user="dora", length=45, path="/share/limited/new", content_id="c" * 22)
        for uploads in (self.node.uploads, self.node.shared_uploads):
            begun = [await uploads.create(dora, each) for each in (plan, replace(plan, length=55, path="/share/z"))]
            await self.refused(QuotaExceeded, uploads.create(dora, replace(plan, length=60)))
            assert {each.id for each in await uploads.unfinished(dora)} == {each.id for each in begun}
            for each in begun:
                await uploads.remove(dora, each.id)

    async def test_nothing_is_aborted_for_a_write_that_would_fail_anyway(self):
        await self.set("dora", quota=Quota(bytes=100))
        await self.add_part(old := await self.new_principal())
        await self.done(self.accounts.keys.revoke(old.key_id))
        session = self.node.session(await self.new_principal())
        await self.refused(QuotaExceeded, session.write("/share/new", *as_write(bytes(101))))
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/share", quota={"bytes": 20}))
        await self.refused(QuotaExceeded, session.write("/share/new", *as_write(bytes(30))))
        assert await self.held() == {"multipart"}

    async def test_a_refused_part_does_not_abort_its_own_upload(self):
        await self.set("dora", quota=Quota(bytes=100))
        multipart = await self.add_part(old := await self.new_principal())
        await self.done(self.accounts.keys.revoke(old.key_id))
        await self.refused(QuotaExceeded, self.add_part(await self.new_principal(), multipart, 2))
        assert await self.held() == {"multipart"}

    async def test_another_users_upload_makes_way_in_a_directory_but_a_resumed_one_stays(self):
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/share", quota={"bytes": 100}))
        multipart = await self.add_part(old := await self.new_principal())
        await self.refused(QuotaExceeded, self.add_part(ADMIN))
        await self.done(self.accounts.keys.revoke(old.key_id))
        await self.refused(QuotaExceeded, self.add_part(new := await self.new_principal(), multipart, 2))
        await self.add_part(new, multipart, 2, size=1)
        await self.done(self.accounts.keys.revoke(new.key_id))
        await self.add_part(ADMIN)

    async def test_work_that_another_key_has_continued_ends_with_that_key(self):
        old_id, new = await self.key(), await self.sign_in((await self.accounts.keys.create("dora")).token)
        await self.node.session(new).refresh_lock("/share/file", (self.lock.token,), WEEK)
        await self.node.buckets.multipart.put_part(new, self.multipart, 1, *upload(b"a"), sys.maxsize, WEEK)
        for uploads, upload_id in self.resumable:
            await uploads.receive(new, upload_id, 0, MemoryBody(b"a"))
        await self.done(self.accounts.keys.revoke(old_id))
        self.is_disk_low = True
        await self.job.run()
        self.is_disk_low = False
        assert await self.held() == ALL
        await self.done(self.accounts.keys.revoke(new.key_id))
        await self.check_released()

    async def test_a_node_that_does_not_know_the_user_releases_nothing(self):
        await release_locks(context := self.make_filesystem(users=[ADMIN]).context)
        assert not await make_room(context, TOO_MANY, Principal("alice"))
        assert await self.held("/share/other") == ALL

    async def test_a_stored_session_ends_with_its_account_or_epoch(self):
        session = await self.accounts.keys.create_session("dora", self.user, root_tag=None)
        for change in ({}, {"id": "another"}, {"session_epoch": self.user.session_epoch + 1}):
            write = (await USERS.read(self.store, "dora")).replace(replace(self.user, **change))
            await self.store.apply(WriteRecords(at=self.now(), lock="accounts", writes=(write,)))
            assert await Endings(self.make_filesystem().context).has_ended(session.id) == bool(change)

    async def test_an_upload_does_not_make_way_for_another_users_quota(self):
        await self.done(self.accounts.keys.revoke(await self.key()))
        assert [await make_room(self.node.context, TOO_MANY, Principal(user)) for user in ("alice", "dora")] == [
            False,
            True,
        ]

    async def test_only_a_key_that_can_write_leaves_a_record_of_a_failed_replacement(self):
        for level, count in ((Level.APPEND, 0), (Level.WRITE, 1)):
            await self.node.failed_replacements.note(
                replace(await self.new_principal(), level=level), "/share/file"
            )
            assert len([each async for each in FAILED_REPLACEMENTS.read_all(self.store)]) == count
