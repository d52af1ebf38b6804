"""The faults of a history, and their repair by an administrator."""

from tests.model.oracle import holder_of, intact_data, pieces_of
from tests.model.scheduler import State

FAILPOINTS = (
    "write.body_complete",
    "write.committed",
    "write.before_command",
    "write.after_command",
    "copy.complete",
    "repair.made",
    "relocate.copied",
    "relocate.switched",
)


class Faults:
    """The fault injector. It leaves two nodes running, of which failpoints never crash the last."""

    def __init__(self, cluster, properties):
        self._cluster, self._properties, self._random = cluster, properties, cluster.random
        self._old_contents = {}

    def _victim(self, spared=None):
        nodes = [node for node in self._cluster.up_nodes() if not node.server.crash_at]
        return self._random.choice([node for node in nodes if node is not spared]) if len(nodes) > 2 else None

    async def kill(self, spared=None):
        if node := self._victim(spared):
            self._cluster.log(f"kill {node.id}")
            node.server.crash()

    async def freeze(self, spared=None):
        if node := self._victim(spared):
            self._cluster.log(f"freeze {node.id}")
            self._cluster.outages += 1
            node.server.state = State.FROZEN

    async def fill(self, spared=None):
        if node := self._victim(spared):
            self._cluster.log(f"fill the disk of {node.id}")
            self._cluster.outages += 1
            node.disk.is_full = True

    async def lose_store_response(self, spared=None):
        """Make one of the next commands fail with an unknown outcome, before or after it takes effect."""
        self._cluster.log("lose a response of the store")
        self._properties.lost_response = self._random.choice(("before", "after", "after"))

    async def interrupt_bucket(self, spared=None):
        if self._cluster.bucket is not None:
            self._cluster.log("interrupt S3")
            self._cluster.outages += 1
            self._cluster.bucket_server.state = State.DEAD

    def resume_bucket(self):
        self._cluster.bucket_server.state = State.RUNNING

    async def arm_failpoints(self, node=None):
        if victim := self._victim():
            (node or victim).server.crash_at = self._random.sample(FAILPOINTS, 3)

    def disarm_failpoints(self):
        self._properties.lost_response = None
        for node in self._cluster.nodes.values():
            node.server.crash_at = ()

    async def heal(self, node=None):
        """Resume or restart a node, and free its disk."""
        self.resume_bucket()
        impaired = [each for each in self._cluster.nodes.values() if not each.is_up or each.disk.is_full]
        if node is None and impaired:
            node = self._random.choice(impaired)
        if node in impaired:
            self._cluster.log(f"heal {node.id}")
            node.disk.is_full = False
            if node.server.state is State.FROZEN:
                node.server.state = State.RUNNING
            elif node.server.state is State.DEAD:
                await self._cluster.start(node)

    async def _finish_operations(self):
        """Let all work end. No engine could notice damage to a piece that it has just verified and will rely on."""
        for node in self._cluster.nodes.values():
            if node.server.state is State.FROZEN:
                await self.heal(node)
        await self._cluster.scheduler.wait()

    def remember_disks(self):
        self._old_contents = {node.id: node.disk.contents() for node in self._cluster.nodes.values()}

    async def replace_disk(self):
        """Restart a node with an empty disk, or with an earlier state of its disk."""
        await self._finish_operations()
        if node := self._victim():
            contents = self._random.choice(({}, self._old_contents.get(node.id, {})))
            self._cluster.log(f"replace the disk of {node.id} by one with {len(contents)} blobs")
            self._properties.note_damage({*contents, *node.disk.contents()})
            node.server.crash()
            node.disk.restore(contents)
            await self._cluster.start(node)

    async def damage_piece(self, is_suitable=lambda inode, piece: True):
        """Flip a byte of a copy or shard, truncate it or delete it."""
        await self._finish_operations()
        random, disks = self._random, self._properties.disks()
        pieces = [(each, piece) for each in await self._properties.stored_files() for piece in pieces_of(each.blob)]
        # The inventory ignores a bucket that lacks most of its objects.
        spares_bucket = any(not holder_of(piece) and intact_data(piece, disks) is None for _, piece in pieces)
        pieces = [
            each for each in pieces if intact_data(each[1], disks) and (holder_of(each[1]) or not spares_bucket)
        ]
        pieces = [each for each in pieces if is_suitable(*each)]
        if not pieces:
            return None
        inode, piece = random.choices(pieces, [1 / len(pieces_of(each.blob)) for each, _ in pieces])[0]
        holder = holder_of(piece)
        data = disks[holder][piece.id]
        at = random.randrange(len(data))
        damaged = {
            "delete": None,
            "truncate": data[:at],
            "flip": data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :],
        }
        # The scrubber does not read the objects in the bucket.
        kind = random.choice(("delete", "truncate", "flip", "flip", "flip") if holder else ("delete", "truncate"))
        self._cluster.log(f"{kind} {piece.id} of {inode.path} on {holder or 'S3'}")
        self._properties.note_damage([piece.id])
        (self._cluster.nodes[holder].disk if holder else self._cluster.bucket).overwrite(piece.id, damaged[kind])
        return inode.path
