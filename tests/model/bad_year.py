"""The rare events in which a background job could destroy data. Each step checks its own outcome."""

from dataclasses import replace
from unittest.mock import patch

from callfs.jobs.redundancy import scrubber
from callfs.jobs.redundancy.status import read_status
from callfs.metadata.commands import IssueLink, SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import FIRM_ID, LinkKind, LinkTerms
from callfs.storage.placement.assessment import Condition
from tests.model.cluster import REPAIR_DELAY_SECONDS, THRESHOLD
from tests.model.oracle import holder_of, intact_data, pieces_of
from tests.support.engine import ADMIN, SECOND

DAY = 86_400
_KEEP = 3 * DAY
_UPTIME = 8


class BadYear:
    """The steps. No history lasts as long as the periods that it starts."""

    def __init__(self, cluster, properties, faults, clients):
        self._cluster, self._properties, self._faults, self._clients = cluster, properties, faults, clients
        self._random = cluster.random
        self._links = []

    async def _heal_all(self):
        self._faults.disarm_failpoints()
        for node in self._cluster.nodes.values():
            await self._faults.heal(node)

    async def long_outage(self):
        """Keep a node with shards off until it counts as lost. A later step brings it back."""
        await self._clients.change_policy("/", {"shards": "4+2", "shards_from": THRESHOLD}, ())
        await self._clients.write(size=THRESHOLD)
        await self._faults.kill()
        await self._cluster.scheduler.wait(3 * REPAIR_DELAY_SECONDS)

    async def wrong_clock(self):
        """Set one node's clock wrong for a while, with or without a restart, and start periods through it."""
        cluster = self._cluster
        await self._heal_all()
        await cluster.scheduler.wait(20)
        node = self._random.choice(cluster.up_nodes())
        await self._start_periods(node)
        node.clock_error = self._random.choice((4, 4, 400, -4)) * DAY * SECOND
        cluster.log(f"set the clock of {node.id} wrong by {node.clock_error // SECOND} s")
        if self._random.random() < 0.5:
            node.server.crash()
            await cluster.start(node)
        await self._start_periods(node)
        await cluster.scheduler.wait(45)
        await self.check_periods()
        assert [each for each in cluster.up_nodes() if "clock" in each.server.context.alarms.active] == [node]
        node.clock_error = 0
        await cluster.scheduler.wait(30)
        assert "clock" not in node.server.context.alarms.active

    async def _start_periods(self, node):
        """Issue a link, and delete an entry under firm retention."""
        run, filesystem, now = self._clients.run, node.server.filesystem, node.server.context.now
        await run(filesystem.session(ADMIN).create_directory("/firm/entry"))
        policy = SetDirectory(at=now(), principal=ADMIN, path="/firm", history=HistoryPolicy(_KEEP, firm=True))
        directory = await self._properties.apply(policy)
        await run(filesystem.session(ADMIN).remove("/firm/entry"))
        self._links.append(self._random.randbytes(32))
        link = {
            "token_hash": self._links[-1],
            "expires_at": now() + _KEEP * SECOND,
            "more": LinkTerms(kind=LinkKind.FOLDER),
        }
        await self._properties.apply(
            IssueLink(at=now(), principal=ADMIN, path="/firm", inode_id=directory.id, **link)
        )

    async def check_periods(self):
        store = self._cluster.store
        assert len(await store.list_children(FIRM_ID)) == len(self._links), "firm retention was cut short"
        assert all([await store.get_link(each) for each in self._links]), "a link was deleted before it expired"

    async def damage_inline(self):
        """Damage a small file in the metadata of some nodes, or of all."""
        cluster, clients, random = self._cluster, self._clients, self._random
        await self._heal_all()
        await clients.finish_tasks()
        await clients.write(path := "/a/small", size=40)
        inode = await cluster.store.get(path)
        if inode is None or pieces_of(inode.blob):
            return
        await self._heal_all()
        nodes = cluster.up_nodes()
        damaged = random.sample(nodes, random.choice((1, len(nodes) - 1, len(nodes))))
        cluster.log(f"damage {path} in the metadata of {[node.id for node in damaged]}")
        lost = await self._lost_files()
        for node in damaged:
            node.damaged_inline.add(inode.blob.id)
        if len(damaged) < len(nodes) and random.random() < 0.5:
            await clients.read(path, damaged[0])
        else:
            damaged[0].server.scrubber.scrub_now()
        await cluster.scheduler.wait(2)
        if len(damaged) < len(nodes):
            assert not any(inode.blob.id in node.damaged_inline for node in nodes), f"{path} was not healed"
            return
        assert await self._lost_files() > lost, f"the status does not count {path}"
        while (await cluster.store.get(path)).blob == inode.blob:
            await self._heal_all()
            await clients.write(path)

    async def lose_bucket(self):
        """Empty the bucket, as a wrong prefix would, and put its objects back later."""
        cluster = self._cluster
        if cluster.bucket is None:
            return
        for _ in range(2):
            await self._clients.write(size=1000, backend="s3")
        await self._heal_all()
        await self._clients.finish_tasks()
        await cluster.scheduler.wait(20)
        contents = cluster.bucket.contents()
        cluster.log("empty the bucket")
        self._properties.note_damage(contents)
        cluster.bucket.restore({})
        status = await self._scrub()
        files = await self._properties.stored_files()
        if any(piece.id in contents for file in files for piece in pieces_of(file.blob)):
            assert status.has_findings, "the status ignores the loss of the bucket's objects"
        cluster.bucket.restore(contents | cluster.bucket.contents())
        await self._scrub()

    async def restart_often_while_a_disk_rots(self):
        """Let a node find damage on schedule, although it never stays up for a whole pass or interval."""
        cluster, disks = self._cluster, self._properties.disks()
        pieces = [piece for file in await self._properties.stored_files() for piece in pieces_of(file.blob)]
        intact = [each for each in pieces if holder_of(each) and intact_data(each, disks)]
        if not intact:
            return
        piece = max(intact, key=lambda each: each.id)  # the last one that a pass reads
        node = cluster.nodes[holder_of(piece)]
        cluster.log(f"let {piece.id} rot on {node.id}, which restarts every {_UPTIME} s")
        self._properties.note_damage([piece.id])
        node.disk.overwrite(piece.id, bytes(each ^ 1 for each in disks[node.id][piece.id]))
        blobs = await cluster.store.list_blobs("", 10_000)
        rate = sum(scrubber._ROW_BYTES + blob.size for blob, _ in blobs) // (2 * _UPTIME)
        cluster.scrub_settings = replace(cluster.scrub_settings, rate_bytes=rate, interval_seconds=20 * _UPTIME)
        with patch.object(scrubber, "PASS_PAGE_SIZE", 1):
            for _ in range(25):
                node.server.crash()
                await cluster.start(node)
                await cluster.scheduler.wait(_UPTIME)
                file = await cluster.store.get_by_blob(piece.id)
                if file is None or piece.id in damaged_ids(file):
                    return
        raise AssertionError("the scrubber never found the damage")

    async def _scrub(self):
        for node in self._cluster.up_nodes():
            node.server.scrubber.scrub_now()
        await self._cluster.scheduler.wait(1)
        return await read_status(self._cluster.inspector())

    async def _lost_files(self):
        return (await read_status(self._cluster.inspector())).files()[Condition.LOST]
