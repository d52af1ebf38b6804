"""Small bodies that are collected in memory after their write has been admitted."""

from callfs.errors import BadRequest, PayloadTooLarge, PermissionDenied, RequestTimeout
from callfs.fs.write.spec import MAX_COLLECTED_BYTES
from tests.support.engine import ALICE, BOB, EngineCase, Feed, as_write, settled, started


class TestCollecting(EngineCase):
    async def begin(self, size, recheck=None, may_collect=True):
        body = Feed()
        write = as_write(body, max_size=size, declared_size=size, may_collect=may_collect)
        writing = started(self.filesystem.session(ALICE, recheck).write("/f", *write))
        await settled(lambda: body.asked)
        return body, writing

    async def test_only_a_small_body_is_collected(self):
        limit = MAX_COLLECTED_BYTES
        for size, may_collect, stages in ((limit, True, 0), (limit + 1, True, 1), (limit, False, 1)):
            body, writing = await self.begin(size, may_collect=may_collect)
            assert len(self.backend.stages) == stages
            for piece in (b"x", bytes(size - 1), None):
                body.give(piece)
            await writing
            assert await self.content("/f") == b"x" + bytes(size - 1)

    async def test_a_refusal_comes_before_the_body(self):
        await self.put("/f")
        write = as_write(Feed(), declared_size=5, may_collect=True)
        await self.refused(PermissionDenied, self.filesystem.session(BOB).write("/f", *write))

    async def test_a_bad_body_or_sender_stores_nothing(self):
        async def deny():
            raise PermissionDenied("no longer allowed")

        for error, pieces, recheck in (
            (BadRequest, (b"four", None), None),
            (PayloadTooLarge, (b"longer, and never ends",), None),
            (RequestTimeout, (b"four", RequestTimeout("stalled")), None),
            (PermissionDenied, (b"whole", None), deny),
        ):
            body, writing = await self.begin(5, recheck)
            for piece in pieces:
                body.give(piece)
            await self.refused(error, writing)
            assert await self.blob_ids() == []
            await self.nothing_left()
