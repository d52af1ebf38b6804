"""A write purges history only after its permissions and quotas have been checked."""

from contextvars import copy_context
from dataclasses import replace
from functools import partial

import msgspec
from msgspec import msgpack
from twisted.internet import reactor
from twisted.internet.defer import fail, succeed

from callfs.errors import InsufficientStorage, PermissionDenied, QuotaExceeded
from callfs.jobs.purge.space_requests import Resource, SpaceRequest, Verdict
from callfs.model import INLINE, Quota
from callfs.runtime.unadmitted import Unadmitted, may_reclaim
from callfs.storage.settings import EngineSettings
from tests.backends.support import make_local
from tests.fs.test_history_usage import HistoryCase
from tests.support import unguarded
from tests.support.engine import ALICE, BOB, NODE, as_write


class TestFullStorage(HistoryCase):
    async def setUp(self):
        await super().setUp()
        self.disk, self.purges = make_local(self), 0
        self.requests = unguarded.space_requests(self.purge, reactor, 30)
        self.filesystem = self.make_filesystem(
            backends={"localfs": self.disk}, settings=EngineSettings(instance_id=NODE, inline_max_size=16)
        )
        await self.send(ALICE, b"old")
        await self.send(ALICE, bytes(100), "/other")  # the last measurement of the disk shows ample space
        await self.filesystem.usage.of_user(ALICE, ALICE.user)  # quotas apply once the totals have been counted

    def purge(self, request):
        self.purges += msgpack.decode(request, type=SpaceRequest).resource is not Resource.HEADROOM_CHECK
        self.disk.space.min_free_bytes = 0
        return succeed(Verdict.GRANTED.value)

    def send(self, principal, data, path="/f"):
        return self.filesystem.session(principal).write(path, *as_write(data))

    def fill_store(self):
        apply = self.store.apply
        self.store.apply = self.requests.retrying(
            lambda command: apply(command) if self.purges else fail(InsufficientStorage("full"))
        )

    async def check(self, data):
        await self.refused(PermissionDenied, self.send(BOB, data))
        await self.refused(QuotaExceeded, self.send(msgspec.structs.replace(ALICE, quota=Quota(bytes=5)), data))
        assert self.purges == 0
        await self.send(ALICE, data)
        assert (self.purges, await self.content("/f")) == (1, data)

    async def test_a_full_disk(self):
        self.disk.space.min_free_bytes = 1 << 60
        attempts = partial(self.requests.attempts, Resource.DISK)
        self.disk.space.reclaimer = replace(self.disk.space.reclaimer, attempts=attempts)
        await self.check(bytes(100))

    async def test_a_blob_and_a_full_store(self):
        self.fill_store()
        await self.check(bytes(100))

    async def test_inline_content_and_a_full_store(self):
        self.fill_store()
        await self.check(bytes(10))

    async def test_inline_content_that_finds_the_store_full_stays_inline(self):
        """As a blob, it would purge history until the whole disk has its minimum of free space."""
        apply, refused = self.store.apply, []

        def apply_if_purged(command):
            if self.purges:
                return apply(command)
            refused.append(command)
            return fail(InsufficientStorage("full"))

        self.store.apply = self.requests.retrying(apply_if_purged)
        self.filesystem = self.make_filesystem(
            backends={"localfs": self.disk},
            settings=EngineSettings(instance_id=NODE, inline_max_size=16),
            has_inline_space=lambda: not refused,
            free_inline_space=self.requests.free_inline_space,
        )
        assert (await self.send(ALICE, bytes(10))).inode.blob.placement == INLINE
        assert self.purges == 1


def test_a_job_that_a_write_has_woken_may_reclaim_afterward():
    with Unadmitted():
        job = copy_context()
        assert not job.run(may_reclaim)
    assert job.run(may_reclaim)
