"""
The steps that move files to the bucket early, and that recall them, while nodes crash and clients write.

The other properties check that no move loses content or redundancy. These add that early tiering leaves only pinned
files, and that no file needs the bucket after a recall that has reported success.
"""

from twisted.internet.defer import succeed

from callfs.jobs.bucket.recall import recall_batch
from callfs.jobs.bucket.reports import BucketReport
from callfs.jobs.purge.early_tiering import EarlyTiering
from tests.model.oracle import UNREADABLE, holder_of, pieces_of
from tests.model.properties import describe, goal_of

_CAPACITY = 1 << 30
_YEAR_SECONDS = 365 * 86_400


class _Space:
    """The free space of a model's disk."""

    min_free_bytes = 0

    def __init__(self, disk):
        self._disk = disk

    def low_bytes(self):
        return succeed(0)

    def total_bytes(self):
        return succeed(_CAPACITY)

    def measure(self):
        return succeed((_CAPACITY - sum(map(len, self._disk.contents().values())), 0))

    def shared_bytes(self, files):
        return succeed([0] * len(files))

    def is_holding(self):
        return succeed(False)


class _Reports:
    def __init__(self, cluster, node):
        self._cluster, self._node = cluster, node

    async def own(self):
        return _report(self._node)

    async def of_peers(self):
        return [_report(each) for each in self._cluster.up_nodes() if each is not self._node]


def _report(node):
    return BucketReport(node.id, spare_bytes=0 if node.disk.is_full else _CAPACITY)


def _holders(inode):
    return {holder_of(piece) for piece in pieces_of(inode.blob)}


class TieringSteps:
    def __init__(self, cluster, properties, faults, clients, settle):
        self._cluster, self._properties, self._faults, self._clients = cluster, properties, faults, clients
        self._settle = settle

    async def enter_and_leave(self):
        for inode in await self._cluster.store.walk("/"):
            if inode.is_directory:
                await self._clients.change_policy(inode.path, {}, ("s3_after",))
        await self._tier_early()
        await self._recall_all()
        for path in self._clients.contents:
            await self._clients.read(path)

    async def _disturb(self, node):
        await self._faults.arm_failpoints(node)
        await self._cluster.scheduler.run_steps(self._cluster.random.randrange(200))
        await self._clients.write()
        self._faults.disarm_failpoints()
        for each in self._cluster.nodes.values():
            await self._faults.heal(each)
        await self._settle()

    def _start_tiering(self, node):
        job = EarlyTiering(node.server.context, _Space(node.disk), 2 * _CAPACITY)
        node.server.services.append(job)
        job.startService()
        return job

    async def _tier_early(self):
        cluster = self._cluster
        node = cluster.random.choice(cluster.up_nodes())
        cluster.log(f"tier the disk of {node.id} early")
        await self._clients.change_policy("/", {"s3_after": _YEAR_SECONDS}, ())
        first = self._start_tiering(node)
        await self._disturb(node)
        await cluster.finish(first.stopService())
        await self._clients.change_policy("/", {"s3_after": _YEAR_SECONDS}, ())
        second = self._start_tiering(node)
        await cluster.scheduler.wait(30)
        await cluster.finish(second.stopService())
        is_paused = await self._clients.run(node.server.context.is_rewound())
        for inode in await self._properties.stored_files():
            may_stay = is_paused or goal_of(inode)["is_pinned"] or self._properties.tolerance(inode) == UNREADABLE
            assert may_stay or node.id not in _holders(inode), f"{describe(inode)} was not tiered"

    async def _recall(self, node):
        """Make one pass, and return the number of files and the paths that have failed."""
        after, files, failed = "", 0, set()
        while after is not None:
            context = node.server.filesystem.context
            batch = await recall_batch(
                context,
                _Reports(self._cluster, node),
                "/",
                after=after,
                keep_seconds=0,
                is_dry_run=False,
                planned={},
            )
            after, files, failed = batch.after, files + batch.files, failed | dict(batch.failed).keys()
        return files, failed

    async def _recall_all(self):
        cluster, clients = self._cluster, self._clients
        node = cluster.random.choice(cluster.up_nodes())
        cluster.log(f"recall through {node.id}")
        await clients.change_policy("/", {}, ("s3_after",))
        clients.in_background(node, self._recall(node))
        await self._disturb(node)
        await clients.change_policy("/", {}, ("s3_after",))
        await clients.run(self._recall(node))
        files, failed = await clients.run(self._recall(node))
        assert not files, "the recall does not come to rest"
        await self._settle()
        for inode in await self._properties.stored_files():
            if inode.path in failed:
                assert self._properties.tolerance(inode) == UNREADABLE, f"{describe(inode)} was not recalled"
            else:
                assert None not in _holders(inode), f"{describe(inode)} still needs the bucket"
