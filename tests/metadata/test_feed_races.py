"""Several nodes write to one store on a database server while they all follow its feed."""

import random

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import TestCase

from callfs.errors import CallFSError, InternalError, MetadataUnavailable
from callfs.metadata.commands import TakeApart
from callfs.metadata.feed import CHANGES
from tests import tiers
from tests.contract.metadata_records import replay
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.redis.binding import RedisBinding
from tests.support.commands import ADMIN, Commands


async def write(store, seed):
    generator, make = random.Random(seed), Commands(seed)

    def path():
        return "/" + "/".join(generator.choices("ab", k=generator.randint(1, 4)))

    kinds = (
        *[lambda: make.put(path(), generator.choice(("alice", "bob")))] * 3,
        lambda: make.make_directory(path(), "bob"),
        lambda: make.move(path(), path(), principal=ADMIN, create_parents=True, overwrite_tree=True),
        lambda: make.change(path(), ADMIN, owner=generator.choice(("alice", "bob"))),
        lambda: make.remove(path(), principal=ADMIN, recursive=True),
        lambda: TakeApart(at=make.tick(), garbage_not_before_at=make.now, limit=5),
    )
    for _ in range(tiers.sized(60, 1000)):
        try:
            await store.apply(generator.choice(kinds)())
        except MetadataUnavailable, InternalError:
            raise
        except CallFSError:
            continue


async def follow(store, writing):
    records = []
    while True:
        is_last = writing.called
        page = await CHANGES.read_page(store, after=records[-1].name if records else None)
        records += page
        if is_last and not page:
            return records


class FeedRaces:
    async def test_every_reader_can_replay_the_feed(self):
        stores = [await self.open_store(), await self.open_other(), await self.open_other()]
        writing = gatherResults([Deferred.fromCoroutine(write(stores[seed % 3], seed)) for seed in range(6)])
        first, second = await gatherResults([Deferred.fromCoroutine(follow(each, writing)) for each in stores[:2]])
        await writing
        assert first == second
        assert [int(record.name) for record in first] == list(range(1, len(first) + 1))
        assert replay(record.value for record in first) == {
            each.path: (each.id, each.content_id, each.size, each.mode, each.owner)
            for each in await stores[2].walk("/", limit=100_000)
        }
        assert await stores[2].verify() == []


class PostgresFeedTests(PostgresBinding, FeedRaces, TestCase):
    pass


class RedisFeedTests(RedisBinding, FeedRaces, TestCase):
    pass
