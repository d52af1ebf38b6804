"""Produces any copy or shard of a file from the content of a cluster backup."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from callfs.backends.localfs.labels import write_label, write_shard_label
from callfs.cli.backups.blob_tree import BlobTree, by_digest, is_intact
from callfs.cli.backups.generation import BLOBS, CLUSTER
from callfs.cli.backups.inventory import File, Inventory, blobs_needed
from callfs.fs.erasure.codec import encode
from callfs.fs.erasure.labels import label_of
from callfs.fs.erasure.offline import all_chunks
from callfs.fs.erasure.stripes import Stripes, StripeSplitter
from callfs.metadata.storage.stored import written_at
from callfs.model import BlobRef, ErasurePlacement, LocalPlacement
from callfs.runtime.written_file import WrittenFile

_READ_BYTES = 1 << 20


class ClusterContent:
    """
    The content of a cluster backup. Its methods block.

    :param generation: the directory of the backup.
    """

    def __init__(self, generation: Path) -> None:
        self._generation = generation
        self._blobs = BlobTree(generation / BLOBS)

    def files_on(self, instance_id: str) -> Iterator[tuple[File, BlobRef]]:
        """Yield the blobs that were on a node's disk, each with its file."""
        for file in Inventory(self._generation, CLUSTER).on_disks():
            assert file.inode.blob is not None
            for blob in file.inode.blob.stored_blobs():
                if blob.placement == LocalPlacement(instance_id):
                    yield file, blob

    def forms_of(self, digests: Iterable[bytes]) -> dict[bytes, list[BlobRef]]:
        """Return how the backup's files with these digests were stored, whether or not their content is intact."""
        wanted = set(digests)
        forms: dict[bytes, list[BlobRef]] = {}
        for inode, _ in Inventory(self._generation, CLUSTER).on_disks() if wanted else ():
            if inode.blob is not None and inode.blob.sha256 in wanted:
                forms.setdefault(inode.blob.sha256, []).append(inode.blob)
        return forms

    def restore(self, owner: File, blob: BlobRef, target: BlobTree, forms: Iterable[BlobRef] = ()) -> bool:
        """
        Add a verified and labeled copy or shard to a data directory, and return whether that was possible.

        A blob that the backup lacks is computed from the file's content. Nothing is hard-linked, because files with
        the same content need different labels.

        :param forms: other forms in which the backup may have the content, from :meth:`forms_of`.
        :raises OSError: the blob cannot be written.
        """
        inode, label_path = owner
        assert inode.blob is not None
        shard = next((each for each in inode.blob.shards if each.id == blob.id), None)
        if (buffers := self._whole(blob)) is None:
            whole = None if shard is None else self._whole(inode.blob)
            if (buffers := whole or next(filter(None, map(self._decoded, (inode.blob, *forms))), None)) is None:
                return False
            if shard is not None:
                buffers = _encode_shard(buffers, inode.blob, shard.index)
        with target.creating(blob.id) as file:
            file.writelines(buffers)
            if shard is None:
                origin = WrittenFile(label_path, inode.owner, written_at(inode))
                write_label(file.fileno(), origin, blob.sha256)
            else:
                with suppress(OSError):
                    write_shard_label(file.fileno(), label_of(inode, shard, label_path))
            file.close()
            return target.adopt(blob, Path(file.name))

    def _whole(self, blob: BlobRef) -> Iterator[bytes] | None:
        """Return the content of a blob, or ``None`` if the backup does not have it intact."""
        source = self._blobs.path(blob.sha256.hex())
        return _read(source) if is_intact(source, blob) else None

    def _decoded(self, content: BlobRef) -> Iterator[bytes] | None:
        """Return the content of a file, or ``None`` if the backup has too few of its shards intact."""
        paths: dict[int, Path] = {}
        for each in content.shards:
            if is_intact(path := self._blobs.path(each.sha256.hex()), by_digest(each)):
                paths[each.index] = path
                if len(paths) == blobs_needed(content):
                    return _decode(content, paths)
        return None


def _read(path: Path) -> Iterator[bytes]:
    with open(path, "rb") as file:
        while buffer := file.read(_READ_BYTES):
            yield buffer


def _decode(content: BlobRef, paths: dict[int, Path]) -> Iterator[bytes]:
    assert isinstance(content.placement, ErasurePlacement)
    stripes = Stripes(content.placement, content.size)
    with ExitStack() as stack:
        sources = {index: stack.enter_context(open(path, "rb")).read for index, path in paths.items()}
        for stripe, chunks in enumerate(all_chunks(stripes, sources)):
            yield b"".join(chunks[: content.placement.data_shards])[: stripes.length(stripe)]


def _encode_shard(buffers: Iterator[bytes], content: BlobRef, index: int) -> Iterator[bytes]:
    """Yield the chunks of one shard of a file, given its content."""
    layout = content.placement
    assert isinstance(layout, ErasurePlacement)
    stripes, pending = Stripes(layout, content.size), bytearray()
    for stripe in range(stripes.count):
        length = stripes.length(stripe)
        while len(pending) < length and (buffer := next(buffers, b"")):
            pending += buffer
        data = StripeSplitter([bytes(pending[:length])]).next_stripe(layout)
        del pending[:length]
        yield from encode(data, layout.total_shards, [index])
