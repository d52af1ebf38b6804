"""A multipart upload whose unsigned parts are large enough to have a CRC digest, and to be joined on the disks."""

from unittest import mock

from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.write.spec import Coding
from callfs.metadata.buckets.multipart import UploadState
from callfs.model import NO_PRECONDITIONS
from callfs.storage.content import disk_joining
from tests.model.oracle import CRC_MARKER, holder_of, intact_data, pieces_of
from tests.model.properties import describe, digests_of
from tests.support.engine import ADMIN, DAY_SECONDS, MAX_SIZE, as_write, chunks

_PATH = "/parts/joined"
_SIZE = 256 * 1024 + 1
_MAX_ROUNDS = 4


class UnsignedParts:
    """The steps of one upload. All nodes must be running."""

    def __init__(self, cluster, properties, clients):
        self._cluster, self._properties, self._clients = cluster, properties, clients

    async def upload_with_damage(self):
        """Store parts as copies or shards, let one rot, and complete the upload after the repair."""
        clients, random = self._clients, self._cluster.random
        coding = random.choice((None, Coding(data_shards=2, parity_shards=1)))
        await clients.change_policy("/", {"survive": 1, "shards": "none"}, ("min_survive", "s3_after"))
        self._cluster.log(f"upload unsigned parts of {_PATH}")
        await clients.run(self._filesystem().session(ADMIN).write(_PATH, *as_write(b"", MAX_SIZE)))
        upload = await clients.run(self._uploads().begin(ADMIN, _PATH, UploadState(), DAY_SECONDS))
        contents = [random.randbytes(size) for size in random.choice(([_SIZE], [_SIZE, 9], [_SIZE, _SIZE]))]
        for number, data in enumerate(contents, 1):
            write = as_write(chunks(data), MAX_SIZE, declared_size=len(data), coding=coding)
            await clients.run(self._uploads().put_part(ADMIN, upload, number, *write, MAX_SIZE, DAY_SECONDS))
        first, *_ = await clients.run(self._uploads().parts(upload))
        assert CRC_MARKER in first.blob.sha256
        await self._damage_and_repair(first.path)
        await self._complete_and_crash(upload)
        clients.contents[_PATH] = b"".join(contents)
        assert await self._properties.digests() == digests_of(clients.contents)
        await clients.read(_PATH)

    async def _complete_and_crash(self, upload):
        """The object must get its SHA-256 although the node that requested it has crashed."""
        cluster, node = self._cluster, self._cluster.random.choice(self._cluster.up_nodes())
        uploads = MultipartUploads(node.server.filesystem.context)
        parts = await self._clients.run(uploads.parts(upload))
        with mock.patch.object(disk_joining, "MIN_JOINED_BYTES", _SIZE):
            file = await self._clients.run(uploads.complete(ADMIN, upload, parts, {}, NO_PRECONDITIONS))
        cluster.log(f"kill {node.id} after the completion; CRC digest: {CRC_MARKER in file.blob.sha256}")
        node.server.crash()
        await cluster.start(node)
        if CRC_MARKER in file.blob.sha256:
            await cluster.scheduler.wait(15 + 2 * file.size / cluster.scrub_settings.rate_bytes)

    def _filesystem(self):
        return self._cluster.random.choice(self._cluster.up_nodes()).server.filesystem

    def _uploads(self):
        return MultipartUploads(self._filesystem().context)

    async def _damage_and_repair(self, path):
        cluster, properties = self._cluster, self._properties
        await cluster.scheduler.wait()
        part = await cluster.store.get(path)
        on_disks = list(filter(holder_of, pieces_of(part.blob)))
        if not on_disks or properties.tolerance(part) < 1:
            return
        piece = cluster.random.choice(on_disks)
        holder = cluster.nodes[holder_of(piece)]
        cluster.log(f"reverse {piece.id} of the part on {holder.id}")
        properties.note_damage([piece.id])
        holder.disk.overwrite(piece.id, holder.disk.contents()[piece.id][::-1])
        holder.server.scrubber.scrub_now()
        for _ in range(_MAX_ROUNDS):
            await cluster.scheduler.wait(15)
            part, disks = await cluster.store.get(path), properties.disks()
            if all(intact_data(each, disks) for each in pieces_of(part.blob)) and properties.tolerance(part) >= 1:
                return
        raise AssertionError(f"{describe(part)} was not repaired")
