"""
Seeded histories on every metadata store.

``CALLFS_MODEL_SEEDS=FIRST:COUNT`` selects other seeds. A failure prints the history that led to it.
"""

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.jobs.bucket import recall
from callfs.jobs.encryption import rewrite
from callfs.jobs.redundancy import reconciler, walker
from callfs.metadata.sqlite.store import SqliteStore
from tests.metadata.ondisk import OnDisk
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.raft.binding import SingleLogBinding
from tests.metadata.redis.binding import RedisBinding
from tests.model.caches import use_small_blocks
from tests.model.history import History
from tests.model.seeds import chosen_seeds
from tests.support.commands import Commands
from tests.support.engine import FAST_FOLDER
from tests.tiers import sized

CORE_SEEDS = (0, 14, 500, 712)


class Histories(OnDisk):
    """
    A mixin that adds one test for each of the class's seeds.

    The ``cached`` seeds have read caches. The odd ones also use encryption. Every fifth keeps the block size.
    """

    base_folder = FAST_FOLDER
    checkpoint = None

    def __init_subclass__(cls, seeds, encrypted, cached=()):
        for seed in chosen_seeds(seeds):
            cls.add_test(f"test_seed_{seed}", seed, has_keys=False)
        for seed in chosen_seeds(encrypted):
            cls.add_test(f"test_encrypted_seed_{seed}", seed, has_keys=True)
        for seed in chosen_seeds(cached):
            cls.add_test(f"test_cached_seed_{seed}", seed, has_keys=seed % 2 == 1, has_caches=True)

    @classmethod
    def add_test(cls, name, seed, has_keys, has_caches=False):
        def test(self):
            return self.run_history(seed, has_keys, has_caches)

        setattr(cls, name, test if seed in CORE_SEEDS else pytest.mark.slow(test))

    async def run_history(self, seed, has_keys=False, has_caches=False):
        # With few files, only small pages exercise the cursors.
        self.patch(walker, "PAGE_SIZE", 2)
        self.patch(reconciler, "PAGE_SIZE", 2)
        self.patch(recall, "PAGE_SIZE", 3)
        self.patch(rewrite, "_PAGE_SIZE", 3)
        if has_caches and seed % 5 != 4:
            use_small_blocks(self.patch)
        history = History(await self.open_store(), seed, self.folder(), has_keys, self.checkpoint, has_caches)
        try:
            await history.run()
        finally:
            print("\n".join(history.cluster.events))
            await history.cluster.stop()


# The usual seeds are those that detect a mutant. Seed 14 needs the scrubber's marks.
class SqliteTests(
    Histories,
    TestCase,
    seeds=sized((0, 3, 4, 5, 6, 11, 14), range(70)),
    encrypted=range(500, 500 + sized(2, 30)),
    cached=sized((704, 705, 712), range(700, 726)),
):
    async def open_store(self):
        path, ids = self.folder() / "metadata.sqlite3", Commands().token_bytes
        store = SqliteStore(path, reactor=reactor, pool=self.pool(), token_bytes=ids, op_timeout_seconds=30.0)
        await store.open()
        self.addCleanup(store.close)
        return store


class RaftTests(
    SingleLogBinding,
    Histories,
    TestCase,
    seeds=range(1000, 1000 + sized(1, 4)),
    encrypted=[1500],
    cached=range(1700, 1700 + sized(1, 3)),
):
    pass


class PostgresTests(
    PostgresBinding,
    Histories,
    TestCase,
    seeds=range(2000, 2000 + sized(1, 4)),
    encrypted=sized([], [2500]),
    cached=sized([], [2701]),
):
    pass


class RedisTests(
    RedisBinding,
    Histories,
    TestCase,
    seeds=sized([], range(3000, 3004)),
    encrypted=[3500],
    cached=sized([], [3700]),
):
    pass
