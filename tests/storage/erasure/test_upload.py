"""Writing: the same bytes however they come, and nothing left behind by what fails."""

import hashlib

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from callfs.errors import InsufficientShards, InsufficientStorage, PayloadTooLarge
from callfs.model import ErasurePlacement, LocalPlacement
from callfs.storage.erasure.codec import encode
from callfs.storage.erasure.interfaces import CodedBlob
from tests.support.shards import MemoryShards, content_of

PLACEMENT = ErasurePlacement(4, 2, 4096)
CONTENT = hashlib.shake_256(b"content").digest(3_000_001)


class TestUpload(TestCase):
    def setUp(self) -> None:
        self.shards = MemoryShards("a", "b", "c")

    async def test_the_pieces_make_no_difference(self) -> None:
        """Shards and checksums follow from the content alone."""
        first = await self.shards.stored(PLACEMENT, CONTENT, len(CONTENT))
        for piece in (70_000, 1 << 20, (1 << 20) + 1):
            other = await self.shards.stored(PLACEMENT, CONTENT, piece)
            assert other.checksums == first.checksums
            assert [each.sha256 for each in other.shards] == [each.sha256 for each in first.shards]

    async def test_what_is_in_a_shard(self) -> None:
        """Stripe after stripe, data as it is, and parity of the chunks at the same place."""
        stored = await self.shards.stored(PLACEMENT, CONTENT)
        shards = [await self.shards.bytes_of(shard) for shard in stored.shards]
        assert shards[1][4096:8192] == CONTENT[5 * 4096 : 6 * 4096]
        assert shards[4:] == encode(shards[:4], 6, (4, 5))
        assert [hashlib.sha256(each).digest() for each in shards] == [each.sha256 for each in stored.shards]

    async def test_digest_and_size(self) -> None:
        """They are those of the content."""
        upload = await self.shards.upload(PLACEMENT)
        await upload.write(CONTENT)
        committed = await upload.commit()
        assert (committed.size, committed.sha256) == (len(CONTENT), hashlib.sha256(CONTENT).digest())

    async def test_nothing_stays_of_what_is_given_up(self) -> None:
        """At any point, and as often as one likes."""
        for piece in (b"", b"x", CONTENT):
            upload = await self.shards.upload(PLACEMENT)
            await upload.write(piece)
            await upload.abort()
            await upload.abort()
            with pytest.raises(ValueError, match="committed or aborted"):
                await upload.commit()
        assert await self.shards.count() == 0

    async def test_a_node_lost_on_the_way(self) -> None:
        """Its shards are given up, and the others have the content."""
        upload = await self.shards.upload(PLACEMENT)
        await upload.write(CONTENT[:2_000_000])
        self.shards.away = {"b"}
        await upload.write(CONTENT[2_000_000:])
        committed = await upload.commit()
        assert isinstance(committed, CodedBlob)
        assert len(committed.shards) == 4
        reader = self.shards.reader(content_of(PLACEMENT, committed))
        assert await reader.read(0, len(CONTENT)) == CONTENT
        reader.close()

    async def test_too_many_nodes_lost_on_the_way(self) -> None:
        """The upload fails, and nothing stays on the others."""
        upload = await self.shards.upload(PLACEMENT)
        await upload.write(CONTENT[:2_000_000])
        self.shards.away = {"b", "c"}
        await upload.write(CONTENT[2_000_000 : 2 << 20])
        with pytest.raises(InsufficientShards):
            await upload.commit()
        await upload.abort()
        assert await self.shards.count() == 0

    async def test_full_nodes_are_passed_over(self) -> None:
        """As long as there is another."""
        self.shards.full = {"a", "c"}
        stored = await self.shards.stored(PLACEMENT, CONTENT)
        assert {shard.placement for shard in stored.shards} == {LocalPlacement("b")}
        self.shards.full.add("b")
        with pytest.raises(InsufficientStorage):
            await self.shards.upload(PLACEMENT)

    async def test_content_can_be_too_long(self) -> None:
        """Its checksums would have no room."""
        placement = ErasurePlacement(1, 255, 1)
        upload = await self.shards.upload(placement)
        await upload.write(bytes(placement.max_size + 1))
        with pytest.raises(PayloadTooLarge):
            await upload.commit()
        await upload.abort()

    async def test_the_end_is_decided_with_what_is_durable(self) -> None:
        """Whatever makes the shards whole has the last word."""
        asked: list[int] = []

        def make_whole(coded: CodedBlob) -> Deferred[CodedBlob]:
            asked.append(len(coded.shards))
            raise InsufficientShards("not enough")

        upload = await self.shards.upload(PLACEMENT, make_whole)
        with pytest.raises(InsufficientShards):
            await upload.commit()
        assert asked == [6]
