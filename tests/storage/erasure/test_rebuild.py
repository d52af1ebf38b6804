"""Making lost shards anew."""

from collections.abc import Sequence
from itertools import combinations, cycle
from unittest import mock

import pytest
from twisted.trial.unittest import TestCase

from callfs.errors import ContentLost, InsufficientShards, InsufficientStorage, PeerUnavailable
from callfs.model import ErasurePlacement, LocalPlacement, Shard
from callfs.storage.shards.rebuild import rebuild
from callfs.storage.shards.staged_shards import StagedShards
from tests.support.shards import MemoryShards, lacking

CONTENT = bytes(range(250)) * 3


def facts(shards: Sequence[Shard]) -> list[tuple[int, int, bytes]]:
    """What doesn't depend on where shards are."""
    return [(shard.index, shard.size, shard.sha256) for shard in shards]


class TestRebuild(TestCase):
    async def setUp(self) -> None:
        self.shards = MemoryShards("a", "b", "c")
        self.stored = await self.shards.stored(ErasurePlacement(4, 2, 16), CONTENT)

    def rebuild(self, content, indexes):
        targets = dict(zip(indexes, cycle(self.shards.places)))
        return rebuild(self.shards.access(), content, targets, StagedShards(self.shards, 1))

    async def test_shards_are_what_they_were(self) -> None:
        """Whichever are lost."""
        for lost in [*combinations(range(6), 1), *combinations(range(6), 2)]:
            made = await self.rebuild(lacking(self.stored, lost), lost)
            lost_shards = [shard for shard in self.stored.shards if shard.index in lost]
            assert facts(made) == facts(lost_shards)

    async def test_empty_content(self) -> None:
        """It has shards, too."""
        stored = await self.shards.stored(ErasurePlacement(2, 1, 16), b"")
        made = await self.rebuild(lacking(stored, [1]), [1])
        assert [(shard.index, shard.size) for shard in made] == [(1, 0)]

    async def test_damaged_shards_are_no_source(self) -> None:
        """What is made comes from intact chunks."""
        await self.shards.damage(self.stored.shards[0], 3)
        made = await self.rebuild(self.stored, [0])
        assert made[0].sha256 == self.stored.shards[0].sha256

    async def test_bad_sectors(self) -> None:
        """More shards than m can't be read whole, each elsewhere: all are made anew."""
        self.shards.bad_sectors = {0: 0, 1: 20, 2: 40, 4: 60}
        made = await self.rebuild(self.stored, [0, 1, 2, 4])
        assert facts(made) == [facts(self.stored.shards)[index] for index in (0, 1, 2, 4)]

    async def test_a_place_that_fails_at_the_end(self) -> None:
        """The other locations keep their shards."""
        self.shards.broken = {"b"}
        made = await self.rebuild(lacking(self.stored, [1, 4]), [1, 4])
        assert [(shard.index, shard.placement) for shard in made] == [(1, LocalPlacement("a"))]

    async def test_nothing_stays_when_it_fails(self) -> None:
        """For want of shards, of nodes, or of room."""
        there = await self.shards.count()
        with pytest.raises(ContentLost):
            await self.rebuild(lacking(self.stored, [0, 1, 2]), [0])
        self.shards.full = {"a", "b", "c"}
        with pytest.raises(InsufficientStorage):
            await self.rebuild(lacking(self.stored, [0]), [0])
        self.shards.away = {"a", "b", "c"}
        with pytest.raises(InsufficientShards):
            await self.rebuild(lacking(self.stored, [0]), [0])
        assert await self.shards.count() == there

    async def test_wrongly_computed_chunks_are_not_stored(self):
        wrong = mock.patch("callfs.storage.shards.rebuild.encode", return_value=[bytes(16)])
        with wrong, pytest.raises(PeerUnavailable, match="does not match its checksums"):
            await self.rebuild(lacking(self.stored, [5]), [5])
