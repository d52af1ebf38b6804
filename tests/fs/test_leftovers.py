"""However a credential ends, its locks and unfinished uploads end too, and those of other credentials stay."""

import sys

from callfs.errors import MetadataUnavailable, ResourceLocked
from callfs.fs.accounts.keys import SESSION_SECONDS
from callfs.fs.accounts.leftovers import RESUME_SECONDS, release_leftovers
from callfs.fs.accounts.writer import CALLER
from callfs.fs.uploads.plan import UploadPlan
from callfs.jobs.leftovers import INTERVAL_SECONDS, LeftoversJob
from callfs.metadata.buckets.multipart import UploadState
from callfs.model import Level
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.fs.test_accounts import AccountCase
from tests.support.engine import ADMIN, upload
from tests.support.routes import MemoryBody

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
        job = LeftoversJob(self.node.context, self.node)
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
        return await self.hold(await self.accounts.keys.create_session("dora", self.user))

    async def check_released(self):
        assert await self.held() <= {"local"}
        await self.put("/share/file", principal=ADMIN)
        await self.advance(INTERVAL_SECONDS)
        assert (await self.held(), await self.held("/share/other")) == (set(), ALL)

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
        await self.check_released()

    async def test_expiry_leaves_a_day_to_resume_uploads(self):
        for credential in (lambda: self.key(seconds=SESSION_SECONDS), self.session):
            await credential()
            await self.advance(SESSION_SECONDS + 1)
            await self.accounts.keys.create_session("dora", self.user)
            await self.advance(INTERVAL_SECONDS)
            assert await self.held() == ALL - {"lock"}
            await self.advance(RESUME_SECONDS)
            await self.check_released()

    async def test_a_session_that_changes_the_password_keeps_its_uploads_for_a_day(self):
        caller = await self.node.users.resolve("dora", await self.session())

        async def change():
            CALLER.set(caller)
            await self.accounts.change("dora", lambda user: user.without_sessions())

        await self.done(change())
        await self.advance(INTERVAL_SECONDS)
        assert await self.held() == ALL - {"lock"}
        await self.advance(RESUME_SECONDS)
        await self.check_released()

    async def test_the_job_finishes_a_failed_release(self):
        key_id = await self.key()
        self.store.steps.fail("AbortUpload", MetadataUnavailable("down"))
        await self.done(self.accounts.keys.revoke(key_id))
        assert "multipart" in await self.held()
        await self.advance(INTERVAL_SECONDS)
        await self.check_released()

    async def test_work_that_another_key_has_continued_ends_with_that_key(self):
        old_id, new = await self.key(), await self.sign_in((await self.accounts.keys.create("dora")).token)
        await self.node.session(new).refresh_lock("/share/file", (self.lock.token,), WEEK)
        await self.node.buckets.multipart.put_part(new, self.multipart, 1, *upload(b"a"), sys.maxsize, WEEK)
        for uploads, upload_id in self.resumable:
            await uploads.receive(new, upload_id, 0, MemoryBody(b"a"))
        await self.done(self.accounts.keys.revoke(old_id))
        await self.advance(INTERVAL_SECONDS)
        assert await self.held() == ALL
        await self.done(self.accounts.keys.revoke(new.key_id))
        await self.check_released()

    async def test_a_node_that_does_not_know_the_user_releases_nothing(self):
        await release_leftovers(self.make_filesystem(users=[ADMIN]).context)
        assert await self.held("/share/other") == ALL
