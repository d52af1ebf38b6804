"""The scrubber's alarms outlast a restart, although the next pass is not due."""

import errno

from twisted.internet.defer import fail, succeed

from callfs.backends.localfs.disk import translate_read_error
from callfs.errors import ServiceUnavailable
from callfs.jobs.redundancy import inline_scrub
from callfs.jobs.redundancy.scrubber import RECHECK_SECONDS
from callfs.storage.alarms import Alarms
from tests.fs.test_coded_content import CODED, CONTENT
from tests.jobs.redundancy.test_scrubber import ScrubCase
from tests.support.advice import follows_advice
from tests.support.engine import NODE


class TestRestart(ScrubCase):
    options = {**ScrubCase.options, "inline_max_size": 64}

    async def alarms_after_a_start(self):
        await self.scrub(seconds=int(2 * RECHECK_SECONDS), alarms=(alarms := Alarms()))
        return alarms.active

    async def test_a_shard_that_may_not_be_read(self):
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        error = translate_read_error(OSError(errno.EACCES, "failed"), "open", "blob")
        patch = self.patch(self.disks[NODE], "open", lambda *_: fail(error))
        for _ in range(2):
            assert "content_denied" in await self.alarms_after_a_start()
        patch.restore()
        assert await self.alarms_after_a_start() == {}

    @follows_advice("callfs.jobs.redundancy.inline_scrub", "start any other nodes")
    async def test_inline_content_that_cannot_be_repaired_yet(self):
        for path in ("/a", "/b"):
            await self.put_at(NODE, path, b"content")
        self.patch(self.store, "get_content", lambda _: succeed(b"damaged"))
        patch = self.patch(inline_scrub, "repair", lambda *_: fail(ServiceUnavailable("the repair is refused")))
        for _ in range(2):
            assert "2 small files" in (await self.alarms_after_a_start())["inline_damaged"].text
        patch.restore()
        assert await self.alarms_after_a_start() == {}
        assert len(await self.marks_of("/a", "/b")) == 2
