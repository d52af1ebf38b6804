"""Creating or continuing an upload does not read the others, and their limits and quotas stay exact."""

import random

from msgspec.structs import replace

from callfs.errors import QuotaExceeded, RateLimited
from callfs.fs.buckets import multipart
from callfs.fs.policies import PolicyChange
from callfs.fs.upload_limits import Uploader
from callfs.fs.usage.open_uploads import OpenUploads
from callfs.metadata.commands import WriteRecords
from callfs.metadata.feed import CHANGES
from callfs.metadata.history.items import UPLOADS
from callfs.metadata.records import DropRecords
from callfs.model import Quota
from tests.fs.test_shared_uploads import body, plan
from tests.support.engine import ADMIN, ALICE, EngineCase

COUNT = 60


class TestOpenUploads(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.here, self.elsewhere = self.filesystem.shared_uploads, self.make_filesystem().shared_uploads
        self.ids = [(await self.here.create(ALICE, plan(10, f"/{n}"))).id for n in range(COUNT)]

    async def check_copy(self):
        copy, stored = self.filesystem.context.usage.uploads, await OpenUploads().all(self.store)
        assert sorted(await copy.all(self.store)) == sorted(stored)
        assert await copy.count(self.store, Uploader.of(ALICE)) == len(stored)
        return len(stored)

    async def test_the_limits_need_no_scan(self):
        self.patch(multipart, "MAX_OPEN_UPLOADS", COUNT)
        self.patch(UPLOADS, "decode", lambda rows: self.fail("the index of uploads was read"))
        limited = replace(ALICE, quota=Quota(bytes=10 * COUNT))
        await self.refused(RateLimited, self.here.create(ALICE, plan(10)))
        await self.elsewhere.remove(ALICE, self.ids[0])
        await self.refused(QuotaExceeded, self.here.create(limited, plan(11)))
        new = await self.here.create(limited, plan(10))
        await self.refused(RateLimited, self.here.create(ALICE, plan(10)))
        await self.here.receive(limited, new.id, 0, body(bytes(10)))
        assert await self.content("/f") == bytes(10)

    async def test_the_copy_follows_another_process(self):
        chance = random.Random(1)
        for step in range(150):
            upload = await self.elsewhere.peek(ALICE, chance.choice(self.ids))
            if step % 3 == 0 or upload.etag:
                self.ids.append((await self.elsewhere.create(ALICE, plan(10, f"/new-{step}"))).id)
            elif chance.random() < 0.3:
                await self.elsewhere.remove(ALICE, upload.id)
                self.ids.remove(upload.id)
            else:
                await self.elsewhere.receive(ALICE, upload.id, upload.offset, body(bytes(5)))
            if chance.random() < 0.3:
                await self.check_copy()

    async def test_a_change_behind_many_others_is_found(self):
        for number in range(2 * COUNT):
            await self.put(f"/file-{number}")
        await self.elsewhere.remove(ALICE, self.ids[0])
        assert await self.check_copy() == COUNT - 1

    async def test_a_trimmed_change_is_found(self):
        await self.elsewhere.remove(ALICE, self.ids[0])
        await self.put("/file")
        trim = DropRecords(CHANGES.prefix, (await CHANGES.read_last(self.store)).key)
        await self.store.apply(WriteRecords(at=self.now(), lock="feed", writes=(trim,)))
        assert await self.check_copy() == COUNT - 1

    async def test_a_directory_quota_does_not_visit_the_uploads_elsewhere(self):
        await self.put("/app/file")
        await self.filesystem.policies.change(ADMIN, "/app", PolicyChange(child_quota={"bytes": 25}))
        copy = self.filesystem.context.usage.uploads
        self.patch(copy, "all", lambda _: self.fail("all uploads were listed"))
        first, second = [await self.elsewhere.create(ALICE, plan(10, f"/app/eve/{name}")) for name in "ab"]
        await self.refused(QuotaExceeded, self.here.create(ALICE, plan(10, "/app/eve/c")))
        await self.here.receive(ALICE, first.id, 0, body(bytes(10)))
        assert [each.id for each in (await copy.shared(self.store)).within("/app/eve")] == [second.id]
