"""Produces any copy or shard of a file from the content of a backup."""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from callfs.backends.localfs.labels import write_label, write_shard_label
from callfs.encryption.keys import Keyring
from callfs.ids import key_number
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.storage.stored import written_at
from callfs.model import BlobRef
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import File, Inventory
from callfs.offline.content import Chunks, ContentReader, ContentUnreadable, encode_stripes
from callfs.offline.generation import CLUSTER
from callfs.offline.keys import confirm_backup
from callfs.runtime.written_file import WrittenFile
from callfs.storage.shards.labels import label_of


class ClusterContent:
    """
    The content of a backup. Its methods block.

    :param generation: the directory of the backup.
    :raises callfs.errors.KeysUnusable: a key of the backup is missing or wrong.
    """

    def __init__(self, generation: Path, keys: Keyring | None = None) -> None:
        self._generation = generation
        self._keys = confirm_backup(keys, generation)
        self._reader = ContentReader([generation], keys=self._keys.keyring)

    def forms_of(self, digests: Iterable[bytes]) -> dict[bytes, list[InodeRecord]]:
        """Return how the backup's files with these digests were stored, whether or not their content is intact."""
        wanted = set(digests)
        forms: dict[bytes, list[InodeRecord]] = {}
        for file in Inventory(self._generation, CLUSTER, self._keys).all_files() if wanted else ():
            if file.content.sha256 in wanted:
                forms.setdefault(file.content.sha256, []).append(file.record)
        return forms

    def find(self, owner: File, blob: BlobRef, forms: Iterable[InodeRecord] = ()) -> Callable[[], Chunks] | None:
        """Find an intact source of a copy or shard, and return a function that reads and verifies it again."""
        shard = next((each for each in owner.content.shards if each.id == blob.id), None)
        itself = InodeRecord(inode=replace(owner.inode, blob=blob))
        for source in (itself, owner.record, *forms):
            with suppress(ContentUnreadable):
                read = self._reader.read(source, lambda chunks: deque(chunks, 0))
                return (
                    read
                    if shard is None or source is itself
                    else partial(_shard_of, read, owner.content, shard.index)
                )
        return None

    def restore(self, owner: File, blob: BlobRef, target: BlobTree, forms: Iterable[InodeRecord] = ()) -> bool:
        """
        Add a verified and labeled copy or shard to a data directory, and return whether that was possible.

        A blob that the backup lacks is computed from the file's content. Nothing is hard-linked, because files with
        the same content need different labels.

        :param forms: other forms in which the backup may have the content, from :meth:`forms_of`.
        :raises OSError: the blob cannot be written.
        """
        inode, label_path, _ = owner
        shard = next((each for each in owner.content.shards if each.id == blob.id), None)
        is_added = False

        def write(buffers: Iterable[bytes]) -> None:
            # Each attempt starts a new file, because an encrypted one must never reuse its salt.
            nonlocal is_added
            with target.creating(blob.id) as file:
                file.writelines(buffers)
                if shard is None:
                    origin = WrittenFile(label_path, inode.owner, written_at(inode))
                    sha256 = b"" if key_number(blob.id) else blob.sha256
                    write_label(file.fileno(), blob.id, target.keys, origin, sha256)
                else:
                    with suppress(OSError):
                        write_shard_label(file.fileno(), blob.id, target.keys, label_of(inode, shard, label_path))
                file.close()
                is_added = target.adopt(blob, Path(file.name))

        def convert(buffers: Chunks) -> None:
            if shard is None:
                write(buffers)
            else:
                write(chunk for (chunk,) in encode_stripes(buffers, owner.content, [shard.index]))

        itself = InodeRecord(inode=replace(inode, blob=blob))
        for source in (itself, owner.record, *forms):
            with suppress(ContentUnreadable):
                self._reader.read(source, write if source is itself else convert)
                break
        return is_added


def _shard_of(read: Callable[[], Chunks], content: BlobRef, index: int) -> Chunks:
    for (chunk,) in encode_stripes(read(), content, [index]):
        yield chunk
