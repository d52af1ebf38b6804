"""Reading: every loss that the code allows, and what is beyond."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations

import pytest
from msgspec import structs
from twisted.internet.defer import succeed
from twisted.trial.unittest import TestCase

from callfs.errors import ContentLost, InsufficientShards
from callfs.model import ErasurePlacement, Shard
from callfs.storage.erasure.reader import CodedContent
from tests.support.shards import MemoryShards, lacking

CHUNK = 8
PROFILES = ((1, 1), (2, 1), (4, 2), (10, 4))


def content(size: int) -> bytes:
    """Bytes that differ from chunk to chunk."""
    return bytes(number * 7 % 251 for number in range(size))


def sizes(k: int) -> tuple[int, ...]:
    """None, one, around a chunk, around a stripe, and some more."""
    stripe = k * CHUNK
    return tuple(
        sorted({0, 1, CHUNK - 1, CHUNK, CHUNK + 1, stripe - 1, stripe, stripe + 1, 2 * stripe + CHUNK + 3})
    )


def borders(size: int, k: int) -> Iterator[tuple[int, int]]:
    """Ranges that begin and end beside each border of a chunk or a stripe."""
    edges = sorted({edge for border in range(0, size + 1, CHUNK) for edge in (border - 1, border, border + 1)})
    inside = [edge for edge in edges if 0 <= edge <= size]
    yield from combinations(inside, 2)


class TestLosses(TestCase):
    async def stored(self, k: int, m: int, size: int) -> tuple[MemoryShards, CodedContent]:
        """Content of some size in shards on three nodes."""
        shards = MemoryShards("a", "b", "c")
        return shards, await shards.stored(ErasurePlacement(k, m, CHUNK), content(size), 5)

    async def test_any_loss_of_m_shards(self) -> None:
        """The file is whole, of every size; with many shards each loss is tried with one of the sizes."""
        for k, m in PROFILES:
            stored = [(size, *await self.stored(k, m, size)) for size in sizes(k)]
            losses = [lost for number in range(m + 1) for lost in combinations(range(k + m), number)]
            for number, lost in enumerate(losses):
                for size, shards, there in stored if k < 10 else [stored[number % len(stored)]]:
                    assert len(there.shards) == k + m
                    reader = shards.reader(lacking(there, lost))
                    assert await reader.read(0, size + 9) == content(size), (k, m, size, lost)
                    reader.close()

    async def test_ranges_over_every_border(self) -> None:
        """With all shards, and with as few as there may be."""
        for k, m in ((2, 1), (4, 2)):
            size = 2 * k * CHUNK + CHUNK + 3
            shards, stored = await self.stored(k, m, size)
            for there in (stored, lacking(stored, range(m))):
                for start, end in borders(size, k):
                    reader = shards.reader(there)
                    assert await reader.read(start, end - start) == content(size)[start:end]
                    reader.close()

    async def test_pieces_in_any_order(self) -> None:
        """A reader that goes on, back and forth, and beyond the end."""
        size = 100
        shards, stored = await self.stored(4, 2, size)
        reader = shards.reader(stored)
        for start, length in (
            (0, 5),
            (5, 5),
            (10, 60),
            (70, 10),
            (3, 4),
            (7, 50),
            (57, 1),
            (95, 20),
            (100, 5),
            (0, 100),
        ):
            assert await reader.read(start, length) == content(size)[start : start + length]
        reader.close()

    async def test_a_flipped_bit_in_each_chunk(self) -> None:
        """It is noticed, made good, and reported."""
        size = 2 * 4 * CHUNK + 5
        for index in range(6):
            for stripe in range(3):
                shards, stored = await self.stored(4, 2, size)
                await shards.damage(stored.shards[index], stripe * CHUNK)
                damaged: list[Shard] = []
                reader = shards.reader(lacking(stored, [5 - index]), on_damaged=damaged.extend)
                assert await reader.read(0, size) == content(size)
                if index < 4:
                    assert [shard.index for shard in damaged] == [index]
                reader.close()

    async def test_damage_in_more_shards_than_may_be_lost(self) -> None:
        """What counts is each stripe by itself."""
        size = 4 * 4 * CHUNK
        shards, stored = await self.stored(4, 2, size)
        for stripe in range(4):
            await shards.damage(stored.shards[stripe], stripe * CHUNK)
            await shards.damage(stored.shards[(stripe + 1) % 4], stripe * CHUNK)
        reader = shards.reader(stored)
        assert await reader.read(0, size) == content(size)
        reader.close()

    async def test_too_much_damage_in_one_stripe(self) -> None:
        """Retrying does not help, and the other stripes remain readable."""
        shards, stored = await self.stored(4, 2, 8 * CHUNK)
        for shard in stored.shards[:3]:
            await shards.damage(shard, 0)
        reader = shards.reader(stored)
        with pytest.raises(ContentLost):
            await reader.read(0, 1)
        assert await reader.read(4 * CHUNK, 4 * CHUNK) == content(8 * CHUNK)[4 * CHUNK :]
        reader.close()

    async def test_damage_in_a_chunk_that_is_verified_in_a_thread(self):
        shards, data = MemoryShards("a", "b", "c"), bytes(1 << 20)
        stored = await shards.stored(ErasurePlacement(2, 1, len(data) // 2), data)
        await shards.damage(stored.shards[0], 3)
        reader = shards.reader(stored)
        self.addCleanup(reader.close)
        assert await reader.read(0, 10) == data[:10]

    async def test_shard_of_the_wrong_size_is_not_read(self):
        shards, stored = await self.stored(1, 1, CHUNK)
        reader = shards.reader(replace(stored, shards=[structs.replace(stored.shards[0], size=CHUNK - 1)]))
        self.addCleanup(reader.close)
        with pytest.raises(ContentLost):
            await reader.read(0, CHUNK)


class TestReading(TestCase):
    async def setUp(self) -> None:
        self.shards = MemoryShards("a", "b", "c", "d", "e", "f")
        self.content = content(200)
        self.stored = await self.shards.stored(ErasurePlacement(4, 2, CHUNK), self.content)

    def node(self, index: int) -> str:
        """The node that has a shard."""
        place = self.stored.shards[index].placement
        return str(getattr(place, "instance_id", ""))

    async def test_a_short_range_reads_what_it_needs(self) -> None:
        """One chunk, where one has it all."""
        reader = self.shards.reader(self.stored)
        await reader.read(32 + 9, 5)
        assert self.shards.reads == [1]
        reader.close()

    async def test_preparing_a_long_read(self) -> None:
        """It brings the first stripe, and the next one comes while that is read."""
        reader = self.shards.reader(self.stored)
        await reader.prepare(3, 197)
        assert sorted(self.shards.reads) == [0, 1, 2, 3]
        assert await reader.read(3, 5) == self.content[3:8]
        assert sorted(self.shards.reads) == [0, 0, 1, 1, 2, 2, 3, 3]
        reader.close()

    async def test_preparing_a_short_read(self) -> None:
        """It brings no more than that."""
        reader = self.shards.reader(self.stored)
        await reader.prepare(9, 5)
        assert await reader.read(9, 5) == self.content[9:14]
        assert self.shards.reads == [1]
        reader.close()

    async def test_a_late_chunk_is_made_from_parity(self) -> None:
        """After 300 ms; the slow shard isn't asked again."""
        self.shards.slow = {self.node(2)}
        reader = self.shards.reader(self.stored)
        reading = reader.read(0, 32)
        self.assertNoResult(reading)
        self.shards.clock.advance(0.29)
        self.assertNoResult(reading)
        self.shards.clock.advance(0.02)
        assert self.successResultOf(reading) == self.content[:32]
        self.shards.reads.clear()
        assert self.successResultOf(reader.read(32, 168)) == self.content[32:]
        assert 2 not in self.shards.reads
        reader.close()

    async def test_parity_that_is_late_as_well(self) -> None:
        """It is given the same time, and then the next shard is read."""
        self.shards.slow = {self.node(2), self.node(4)}
        reader = self.shards.reader(self.stored)
        reading = reader.read(0, 32)
        self.shards.clock.advance(0.31)
        self.assertNoResult(reading)
        self.shards.clock.advance(0.31)
        assert self.successResultOf(reading) == self.content[:32]
        reader.close()

    async def test_slowness_fails_no_read(self) -> None:
        """If all are slow, they are waited for."""
        self.shards.slow = set(self.shards.nodes)
        reader = self.shards.reader(self.stored)
        reading = reader.read(0, 32)
        self.shards.clock.advance(60)
        self.assertNoResult(reading)
        self.shards.answer()
        assert self.successResultOf(reading) == self.content[:32]
        reader.close()

    async def test_a_silent_node_is_no_damage(self) -> None:
        """Nothing is reported."""
        damaged: list[Shard] = []
        self.shards.away = {self.node(0), self.node(1)}
        reader = self.shards.reader(self.stored, on_damaged=damaged.extend)
        assert await reader.read(0, 200) == self.content
        assert damaged == []
        reader.close()

    async def test_too_few_nodes_answer(self) -> None:
        """The read fails, and succeeds when they are back."""
        self.shards.away = {self.node(index) for index in (0, 3, 5)}
        reader = self.shards.reader(self.stored, look_up=lambda: succeed(self.stored.shards))
        with pytest.raises(InsufficientShards):
            await reader.read(0, 200)
        self.shards.away.clear()
        assert await reader.read(0, 200) == self.content
        reader.close()

    async def test_lost_for_certain(self) -> None:
        """When the holders say of more than m shards that they are gone."""
        for shard in self.stored.shards[:3]:
            await self.shards.delete(shard)
        reader = self.shards.reader(self.stored)
        with pytest.raises(ContentLost):
            await reader.read(0, 200)
        reader.close()

    async def test_shards_that_have_moved(self) -> None:
        """The reader finds them by the file."""
        reader = self.shards.reader(self.stored, look_up=lambda: succeed(moved.shards))
        assert await reader.read(0, 40) == self.content[:40]
        moved = await self.shards.stored(self.stored.placement, self.content)
        for shard in self.stored.shards:
            await self.shards.delete(shard)
        assert await reader.read(64, 136) == self.content[64:]
        reader.close()

    async def test_a_closed_reader_waits_for_nothing(self) -> None:
        """Also with a stripe under way ahead of the reads."""
        self.shards.slow = set(self.shards.nodes)
        reader = self.shards.reader(self.stored)
        first = reader.read(0, 8)
        self.shards.answer()
        self.successResultOf(first)
        second = reader.read(8, 24)
        self.shards.answer()
        self.successResultOf(second)
        reader.close()
        reader.close()
        assert not self.shards.clock.getDelayedCalls()
        with pytest.raises(ValueError, match="closed"):
            await reader.read(0, 1)
