"""Jobs look for work in a view that may be old, but take the evidence for a deletion from the store itself."""

from dataclasses import replace

from twisted.internet.defer import succeed

from callfs.jobs.feed_trimming import FeedTrimmer
from callfs.jobs.purge.store_purge import StoreSpace, StoreTools
from callfs.metadata.feed import CHANGES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import HISTORY_ID
from callfs.runtime.interface_proxies import make_proxy
from callfs.storage.cluster_state import read_cluster
from callfs.storage.marks import mark
from tests.fs import test_early_purge
from tests.fs.test_early_purge import GIB, MIB, ROW
from tests.support import unguarded
from tests.support.engine import NODE
from tests.support.nodes import NodesCase


def recorded(store, calls):
    """Return a view of a store that appends the name and the arguments of each call to a list."""

    def call(name, method, *args, **options):
        calls.append((name, *args))
        return method(*args, **options)

    return make_proxy(store, call, IMetadataStore)


class TestPurge(test_early_purge.PurgeCase):
    async def test_the_view_only_tells_whether_there_is_history(self):
        calls = []
        context = replace(self.context, recent_metadata=recorded(self.store, calls))
        tools = StoreTools(
            measure=self.measure_store, vacuum=lambda: succeed(None), trim_feed=lambda *_: succeed(None)
        )
        self.space = StoreSpace(20 * MIB - 3 * ROW, 0, 20 * MIB, MIB)
        await unguarded.early_purge(context, self.filesystem.users, self.disk, tools)._run()
        assert (await self.items(), calls) == (7, [("get_by_id", HISTORY_ID)])

    async def test_excess_in_the_view_starts_the_trimming_of_the_feed(self):
        before = await CHANGES.read_page(self.store)

        calls = []
        trimmer = FeedTrimmer(self.store, 5, GIB, self.now, self.clock, self.metrics, recorded(self.store, calls))
        await trimmer._run(5)
        assert await CHANGES.read_page(self.store) == before[-5:]
        assert {name for name, *_ in calls} == {"records"}


class TestRedundancy(NodesCase):
    async def test_a_repair_reads_its_file_from_the_store(self):
        await self.heartbeat()
        await self.set_policy(survive=1)
        inode, calls = await self.put_at(NODE, "/f", bytes(100_000)), []
        await self.reconcile()
        await mark(self.context_of(), await self.store.get("/f"), [inode.blob.id])
        for name in self.nodes:
            self.make_reconciler(name, recent_metadata=recorded(self.store, calls)).startService()
        await self.advance(10)
        assert await self.marks_of("/f") == set()
        assert calls
        assert not [each for each in calls if each[0] == "apply" or inode.id in each]

    async def test_the_view_does_not_feed_the_placement_of_writes(self):
        await self.heartbeat()
        context = self.context_of(recent_metadata=recorded(self.store, []))
        await read_cluster(context.recent)
        assert context.cache.instances == ()
