"""Produces any copy or shard of a file from the content of a cluster backup."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

from callfs.backends.localfs.labels import write_label, write_shard_label
from callfs.cli.backups.blob_tree import BlobTree, by_digest, is_intact
from callfs.cli.backups.generation import BLOBS, CLUSTER
from callfs.cli.backups.inventory import Inventory, blobs_needed
from callfs.fs.erasure.labels import label_of
from callfs.fs.erasure.offline import ReadNext, all_chunks
from callfs.fs.erasure.stripes import Stripes
from callfs.metadata.storage.stored import written_at
from callfs.model import BlobRef, ErasurePlacement, Inode, LocalPlacement, Shard
from callfs.runtime.written_file import WrittenFile


class ClusterContent:
    """
    The content of a cluster backup. Its methods block.

    :param generation: the directory of the backup.
    """

    def __init__(self, generation: Path) -> None:
        self._generation = generation
        self._blobs = BlobTree(generation / BLOBS)

    def files_on(self, instance_id: str) -> Iterator[tuple[Inode, BlobRef]]:
        """Yield the blobs that were on a node's disk, each with its file."""
        for inode in Inventory(self._generation, CLUSTER).on_disks():
            assert inode.blob is not None
            for blob in inode.blob.stored_blobs():
                if blob.placement == LocalPlacement(instance_id):
                    yield inode, blob

    def should_have(self, digests: Iterable[bytes]) -> set[bytes]:
        """Return those digests that belong to a file of the backup, whether or not its content is intact."""
        wanted = set(digests)
        files = Inventory(self._generation, CLUSTER).on_disks() if wanted else ()
        return {inode.blob.sha256 for inode in files if inode.blob is not None and inode.blob.sha256 in wanted}

    def restore(self, inode: Inode, blob: BlobRef, target: BlobTree) -> bool:
        """
        Add a verified and labeled copy or shard to a data directory, and return whether that was possible.

        A shard that the backup lacks is computed from the others. Nothing is hard-linked, because files with the
        same content need different labels.

        :raises OSError: the blob cannot be written.
        """
        assert inode.blob is not None
        shard = next((each for each in inode.blob.shards if each.id == blob.id), None)
        source = self._blobs.path(blob.sha256.hex())
        with target.creating(blob.id) as file:
            if is_intact(source, blob):
                with open(source, "rb") as original:
                    shutil.copyfileobj(original, file)
            elif shard is None or not self._compute(inode.blob, shard, file):
                return False
            if shard is None:
                origin = WrittenFile(inode.path, inode.owner, written_at(inode))
                write_label(file.fileno(), origin, blob.sha256)
            else:
                with suppress(OSError):
                    write_shard_label(file.fileno(), label_of(inode, shard))
            file.close()
            return target.adopt(blob, Path(file.name))

    def _compute(self, content: BlobRef, shard: Shard, file: BinaryIO) -> bool:
        assert isinstance(content.placement, ErasurePlacement)
        with ExitStack() as stack:
            sources: dict[int, ReadNext] = {}
            for each in content.shards:
                path = self._blobs.path(each.sha256.hex())
                if len(sources) < blobs_needed(content) and is_intact(path, by_digest(each)):
                    sources[each.index] = stack.enter_context(open(path, "rb")).read
            if len(sources) < blobs_needed(content):
                return False
            for chunks in all_chunks(Stripes(content.placement, content.size), sources):
                file.write(chunks[shard.index])
        return True
