"""A seeded history: episodes of requests and faults, each followed by a check that the cluster recovers."""

from tests.model.bad_year import BadYear
from tests.model.clients import Clients
from tests.model.cluster import REPAIR_DELAY_SECONDS, Cluster
from tests.model.departures import Departures
from tests.model.encryption import EncryptionSteps
from tests.model.faults import Faults
from tests.model.guards import check_guards
from tests.model.parts import UnsignedParts
from tests.model.properties import Properties
from tests.model.read_cache import CacheSteps
from tests.model.rewinds import Rewinds
from tests.model.tiering import TieringSteps

EPISODES = 2
STEPS = 30
_MAX_NODES = 6
_MAX_ROUNDS = 12


class History:
    """
    One run of the model.

    :param store: an open and empty metadata store.
    :param directory: an empty directory for backups and caches.
    :param has_keys: whether the history also enables, rotates and disables encryption, and rewrites content.
    :param checkpoint: see :class:`Rewinds`. It is ``None`` if the store cannot go back in time.
    :param has_caches: whether the nodes have read caches, which the history damages and deletes.
    """

    def __init__(self, store, seed, directory, has_keys=False, checkpoint=None, has_caches=False):
        self._checkpoint = checkpoint
        self.cluster = cluster = Cluster(store, seed, has_keys, directory / "caches" if has_caches else None)
        self._properties = cluster.observed_store = Properties(cluster)
        self._faults = faults = Faults(cluster, self._properties)
        self._clients = clients = Clients(cluster, self._properties, faults, directory)
        self._bad_year = bad_year = BadYear(cluster, self._properties, faults, clients)
        self._weights = {
            clients.write: 22,
            clients.write_pinned: 4,
            clients.write_shards_after_crash: 3,
            clients.lock_and_put: 3,
            clients.save: 3,
            clients.copy: 4,
            clients.move_file: 3,
            clients.move_directory: 2,
            clients.move_during_walk: 5,
            clients.remove: 2,
            clients.pin: 4,
            clients.set_policy: 7,
            clients.read: 5,
            clients.read_in_background: 4,
            clients.drain: 2,
            clients.back_up: 1,
            clients.back_up_around_outage: 1,
            faults.kill: 2,
            faults.freeze: 2,
            faults.fill: 2,
            faults.arm_failpoints: 2,
            faults.lose_store_response: 2,
            faults.interrupt_bucket: 1,
            faults.heal: 6,
            faults.replace_disk: 2,
            faults.damage_piece: 4,
            bad_year.long_outage: 2,
            bad_year.lose_bucket: 3,
            bad_year.wrong_clock: 2,
            bad_year.damage_inline: 4,
            self._damage_and_read: 4,
            self._damage_and_lower_policy: 3,
            self._add_node: 1,
            self._let_time_pass: 8,
        }
        self._encryption = encryption = EncryptionSteps(cluster, self._properties, faults, clients)
        self._has_keys = has_keys
        if has_keys:
            self._weights |= {encryption.change_key: 8, encryption.rewrite: 8, encryption.rewrite_with_crash: 4}
        self._caches = None
        if has_caches:
            self._caches = caches = CacheSteps(cluster, self._properties, faults, clients, encryption)
            self._weights |= {caches.download: 40, caches.damage_cache: 12, caches.lose_cached_object: 2}

    async def run(self):
        cluster, clients, faults = self.cluster, self._clients, self._faults
        for _ in range(cluster.size):
            await cluster.add_node()
        await cluster.scheduler.wait(1)
        for _ in range(EPISODES if self._caches is None else 1):
            await self._episode()
            faults.disarm_failpoints()
            faults.resume_bucket()
            if cluster.is_impaired():
                await self._settle()
            for node in cluster.nodes.values():
                await faults.heal(node)
            await clients.finish_tasks()
            await clients.end_drain()
            await self._settle()
            self._properties.tampered.clear()
            await self._bad_year.check_periods()
            if self._has_keys:
                await self._encryption.rewrite_all()
            for path in clients.contents:
                await clients.read(path)
        await (self._run_fixed_steps() if self._caches is None else self._run_fixed_steps_with_caches())
        assert list(await cluster.store.verify()) == []

    async def _run_fixed_steps(self):
        cluster, clients, faults = self.cluster, self._clients, self._faults
        await clients.back_up_while_the_backup_rots()
        await self._bad_year.restart_often_while_a_disk_rots()
        await clients.back_up_by_calendar_with_a_wrong_clock()
        await self._repair_from_backup()
        if self._checkpoint is not None:
            await self._rewind()
        await UnsignedParts(cluster, self._properties, clients).upload_with_damage()
        if cluster.bucket is not None:
            await TieringSteps(cluster, self._properties, faults, clients, self._settle).enter_and_leave()
        await Departures(cluster, self._properties, clients).run()
        await check_guards(cluster, self._properties, clients)

    async def _run_fixed_steps_with_caches(self):
        """Take only the steps that involve the bucket's content, and the slow ones in only some histories."""
        cluster, clients = self.cluster, self._clients
        await self._caches.run_all(self._has_keys)
        await self._repair_from_backup()
        if cluster.random.random() < 0.4:
            await TieringSteps(cluster, self._properties, self._faults, clients, self._settle).enter_and_leave()

    async def _repair_from_backup(self):
        """This follows the episodes, so that the seeds keep their histories."""
        await self._clients.rot_and_repair()
        await self._settle()
        for path in self._clients.contents:
            await self._clients.read(path)

    async def _rewind(self):
        await Rewinds(self.cluster, self._properties, self._faults, self._clients, self._checkpoint).lose_commits()
        await self._settle()
        for path in self._clients.contents:
            await self._clients.read(path)

    async def _episode(self):
        random = self.cluster.random
        for number, step in enumerate(random.choices(list(self._weights), self._weights.values(), k=STEPS)):
            if number == STEPS // 2:
                self._faults.remember_disks()
            await step()
            if not await self._properties.check_index():
                await self._properties.check_reports()

    async def _damage_and_read(self):
        if path := await self._faults.damage_piece():
            for node in self.cluster.up_nodes():
                await self._clients.read(path, node)

    async def _damage_and_lower_policy(self):
        """Damage the copy that will remain once the others are surplus."""
        if path := await self._faults.damage_piece(lambda inode, piece: piece is inode.blob and piece.replicas):
            await self._clients.change_policy(path.rpartition("/")[0], {"survive": 0}, ("min_survive",))
            await self.cluster.scheduler.wait(3)

    async def _add_node(self):
        if len(self.cluster.nodes) < _MAX_NODES:
            self.cluster.log("add a node")
            await self.cluster.add_node()

    async def _let_time_pass(self):
        """Let the background jobs start, so that the next request finds them in the middle of their work."""
        scheduler, random = self.cluster.scheduler, self.cluster.random
        await scheduler.wait(random.choice((0, 1, 1, 2 * REPAIR_DELAY_SECONDS)))
        scheduler.jump(10)
        await scheduler.run_steps(random.randrange(200))

    async def _settle(self):
        """Check that the cluster comes to rest in the best state that its present faults allow."""
        cluster, properties = self.cluster, self._properties
        cluster.log("settle")
        await self._clients.finish_tasks()
        await cluster.scheduler.wait(
            75
        )  # heartbeats expire, nodes count as lost, and content is old enough to tier
        for node in cluster.up_nodes():
            node.server.scrubber.scrub_now()
        await cluster.scheduler.wait(1)
        for _ in range(_MAX_ROUNDS):
            before = properties.copying()
            for node in cluster.up_nodes():
                node.server.reconciler.retry_now()
            await cluster.scheduler.wait(15)
            unmet = await properties.unmet_goals(self._clients.draining)
            if not unmet and properties.copying() == before:
                break
        assert not unmet, "\n".join(unmet)
        assert properties.copying() == before, "copying does not stop"
        assert not await properties.check_index(), "the index lists removed files"
        await properties.check_reports(is_scrubbed=True)
        if self._caches is not None:
            await self._caches.check_removal()
