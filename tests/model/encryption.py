"""
The steps that enable, rotate and disable encryption, and that rewrite content while everything else goes on.

The other properties check that no step loses content or redundancy. These add that a complete rewrite converts
every file that is not marked as damaged, and that it keeps the age of all content.
"""

from callfs.jobs.encryption.rewrite import rewrite_batch
from callfs.metadata.commands import SetEncryption
from callfs.metadata.storage.stored import damaged_ids, written_at
from callfs.storage.context import ENCRYPTION_CACHE_SECONDS
from tests.model.oracle import holder_of, key_of, pieces_of
from tests.model.properties import describe

_SPARE_BYTES = 1 << 30


class EncryptionSteps:
    def __init__(self, cluster, properties, faults, clients):
        self._cluster, self._properties, self._faults, self._clients = cluster, properties, faults, clients
        self._random = cluster.random
        self._active, self._except_disks = 0, False

    @property
    def is_active(self):
        return bool(self._active)

    async def change_key(self):
        cluster, random = self._cluster, self._random
        self._active = random.choice([each for each in (0, *cluster.keys.loaded) if each != self._active])
        self._except_disks = bool(self._active) and random.random() < 0.25
        cluster.log(f"change to key {self._active}{', except on the disks' * self._except_disks}")
        key = {"key_number": self._active, "fingerprint": cluster.keys.fingerprints.get(self._active, "")}
        await self._properties.apply(SetEncryption(at=cluster.now(), except_disks=self._except_disks, **key))
        if random.random() < 0.5:  # otherwise the next steps meet nodes that have not noticed yet
            await cluster.scheduler.wait(ENCRYPTION_CACHE_SECONDS)
            before = await self._blob_ids()
            await self._clients.write()
            for inode in await self._properties.files():
                is_new = written_at(inode) >= cluster.now() - 1000 and inode.blob.id not in before
                assert not (is_new and self._outdated(inode)), f"{describe(inode)} was written with the old key"

    async def _blob_ids(self):
        return {inode.blob.id for inode in await self._properties.files()}

    def _outdated(self, inode):
        on_disks = 0 if self._except_disks else self._active
        if not (pieces := pieces_of(inode.blob)):
            return key_of(inode.blob.id) != on_disks
        return any(key_of(each.id) != (on_disks if holder_of(each) else self._active) for each in pieces)

    async def _rewrite(self, node):
        after, context = "", node.server.filesystem.context
        while after is not None:
            spare = {each.id: 0 if each.disk.is_full else _SPARE_BYTES for each in self._cluster.up_nodes()}
            after = (await rewrite_batch(context, after, 20, spare, may_wait=False)).after

    async def rewrite(self):
        node = self._random.choice(self._cluster.up_nodes())
        self._cluster.log(f"rewrite through {node.id}")
        self._clients.in_background(node, self._rewrite(node))
        await self._cluster.scheduler.run_steps(self._random.randrange(100))
        return node

    async def rewrite_with_crash(self):
        await self.change_key()
        await self._faults.arm_failpoints(await self.rewrite())
        await self._cluster.scheduler.run_steps(self._random.randrange(500))

    async def rewrite_all(self):
        """Rotate the key of a cluster at rest, and rewrite everything."""
        await self.change_key()
        await self._cluster.scheduler.wait(ENCRYPTION_CACHE_SECONDS)
        self._faults.disarm_failpoints()
        for node in self._cluster.nodes.values():
            await self._faults.heal(node)
        await self._cluster.scheduler.wait(60)
        ages = {inode.id: written_at(inode) for inode in await self._properties.files()}
        self._cluster.log("rewrite everything")
        for _ in range(2):  # as the command does, in case a repair moves a file behind the cursor
            await self._clients.run(self._rewrite(self._cluster.up_nodes()[0]))
        for inode in await self._properties.files():
            assert damaged_ids(inode) or not self._outdated(inode), f"{describe(inode)} was not rewritten"
            assert written_at(inode) == ages[inode.id], f"the rewrite changed the age of {describe(inode)}"
