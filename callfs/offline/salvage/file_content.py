"""Finds the content of a salvaged file in the database's rows, on the disks, or in the backup. Methods block."""

import hashlib
from collections.abc import Iterator, Sequence
from enum import Enum
from pathlib import Path

import msgspec
from msgspec.structs import replace

from callfs.crc_digests import is_crc_digest
from callfs.encryption.inline import from_stored, to_stored
from callfs.ids import is_blob_id, key_number
from callfs.metadata.export.reader import record_problem
from callfs.metadata.export_format import InodeRecord, fitted
from callfs.metadata.file_digests import with_sha256_requested
from callfs.metadata.sql.rows import ERASURE_KIND, INLINE_KIND, LOCAL_KIND, S3_KIND, placement
from callfs.metadata.sqlite.rows import pack_id
from callfs.metadata.storage.stored import damaged_ids, with_stored
from callfs.model import (
    CHECKSUM_BYTES,
    INLINE,
    MAX_INLINE_BYTES,
    ROOT_INODE,
    BlobRef,
    ErasurePlacement,
    Inode,
    InodeType,
    LocalPlacement,
    Placement,
    S3Placement,
    Shard,
)
from callfs.offline.catalog import File, blobs_needed, is_damaged_inline
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.offline.salvage.reassembly import reassemble
from callfs.offline.salvage.recovered_tree import RecoveredTree
from callfs.offline.salvage.remains import BLOB_INDEX, Remains, scratch_database
from callfs.offline.salvage.survey import LocalDisk, NodeDisk
from callfs.paths import is_hidden
from callfs.runtime.durable_files import sync_path
from callfs.runtime.file_status import exists

_FIXED_PLACES = {0: INLINE_KIND, -1: S3_KIND, -2: ERASURE_KIND}
_ANY_FILE = replace(ROOT_INODE, id="1" * 32, path="/file", type=InodeType.FILE, content_id="")

DAMAGED = "content damaged or missing"


class Doubt(Enum):
    """A reservation about the content that was found for a file. The value is the text for the report."""

    UNVERIFIED = "content not verified, because its checksum is lost"
    OUTDATED = "content as in the backup, which may be outdated"


class ContentFinder:
    """
    Assigns each blob to at most one file.

    :param disks: this node's disk, followed by those of other nodes.
    :ivar labeled: the content on the disks that no row references.
    """

    def __init__(self, remains: Remains, own: LocalDisk, disks: Sequence[NodeDisk], backup: Path | None) -> None:
        self._remains = remains
        self._own = own
        self._disks = {disk.instance.id: disk for disk in disks}
        self.labeled = RecoveredTree(self._disks)
        self._keys = own.blobs.keys
        self._backup = None if backup is None else ClusterContent(backup, self._keys)
        self._database = scratch_database("CREATE TABLE used (id PRIMARY KEY) WITHOUT ROWID")

    def is_used(self, blob_id: str) -> bool:
        """Return whether a blob has been claimed."""
        return bool(self._database.execute("SELECT 1 FROM used WHERE id = ?", (blob_id,)).fetchall())

    def claim(self, blob: BlobRef) -> bool:
        """Reserve the blobs of some content, and return whether all of them were free."""
        if len(set(blob.ids())) < len(blob.ids()) or any(map(self.is_used, blob.ids())):
            return False
        self._database.executemany("INSERT INTO used VALUES (?)", zip(blob.ids(), strict=True))
        return True

    def from_rows(self, inode_id: str, needs_all: bool = False) -> BlobRef | None:
        """
        Return a file's content according to the table of blobs.

        :param needs_all: whether to give up if rows of its shards may be lost.
        """
        try:
            rows = {
                role: BlobRef(blob_id, size, sha256, self._placement(place, layout, blob_id))
                for _, role, blob_id, place, size, sha256, layout in self._remains.find("blobs", pack_id(inode_id))
            }
            shards = tuple(
                Shard(-1 - role, each.id, each.size, each.sha256, each.placement)
                for role, each in reversed(rows.items())
                if role < 0 and isinstance(each.placement, LocalPlacement | S3Placement)
            )
            copies = [each for role, each in rows.items() if role >= 0]
            blob = replace(copies[0], replicas=tuple(copies[1:]), shards=shards)
        except LookupError, ValueError, msgspec.DecodeError:
            return None
        is_partial = isinstance(blob.placement, ErasurePlacement) and len(shards) < blob.placement.total_shards
        if needs_all and is_partial and "blobs" in self._remains.incomplete:
            return None
        return None if record_problem(InodeRecord(inode=replace(_ANY_FILE, blob=blob))) else blob

    def _placement(self, number: int, layout: str | None, blob_id: str) -> Placement:
        if number in _FIXED_PLACES:
            return placement(_FIXED_PLACES[number], None, layout)
        rows = self._remains.find("places", number)
        is_own = not rows and is_blob_id(blob_id) and self._may_be_on_disk(blob_id)
        return placement(LOCAL_KIND, self._own.instance.id if is_own else rows[0][2])

    def _may_be_on_disk(self, blob_id: str) -> bool:
        try:
            return exists(self._own.blobs.path(blob_id))
        except OSError:
            return True  # the file is kept, and a later check of its content reports the error

    def is_on_disks(self, blob: BlobRef) -> bool:
        """Return whether the survey of the disks covers some content."""
        nodes = [each.placement for each in blob.stored_blobs() if isinstance(each.placement, LocalPlacement)]
        return sum(each.instance_id in self._disks for each in nodes) >= blobs_needed(blob)

    def survey(self) -> None:
        """Read the blobs that are neither claimed nor garbage."""
        self.labeled.survey(lambda each: not self.is_used(each) and not self._remains.find("garbage", each))

    def substitute(self, inode: Inode) -> tuple[BlobRef, Doubt | None] | None:
        """Claim the best content for a file whose rows of blobs are lost, and return it with any reservation."""
        for blob, doubt in self._candidates(inode):
            if self.claim(blob):
                for blob_id in blob.ids():
                    self.labeled.take(blob_id)
                return blob, doubt
        return None

    def _candidates(self, inode: Inode) -> Iterator[tuple[BlobRef, Doubt | None]]:
        ids = {role: blob_id for blob_id, _, role in self._remains.find(BLOB_INDEX, pack_id(inode.id))}
        for blob_id in (each for role, each in ids.items() if role >= 0 and is_blob_id(each)):
            if (saved := self._remains.saved("blob_id", blob_id)) is not None and saved.inode.blob is not None:
                yield saved.inode.blob, None
            if (found := self.labeled.take(blob_id)) is not None:
                yield found[0], None if found[1] else Doubt.UNVERIFIED
            if min(ids) == 0 and (inline := self.inline(blob_id)) is not None:
                yield inline, Doubt.UNVERIFIED
        if (partial_content := self.from_rows(inode.id)) is not None:
            yield partial_content, None
        if (saved := self._remains.saved("id", inode.id)) is not None and saved.inode.blob is not None:
            yield saved.inode.blob, None if saved.inode.content_id == inode.content_id else Doubt.OUTDATED

    def inline(self, blob_id: str) -> BlobRef | None:
        """Return a reference to inline data, with the digest that it has now."""
        for _, _, stored in self._remains.find("contents", blob_id):
            data = self._decrypt(blob_id, stored)
            if data is not None and len(data) <= MAX_INLINE_BYTES and is_blob_id(blob_id):
                return BlobRef(blob_id, len(data), hashlib.sha256(data).digest(), INLINE)
        return None

    def _decrypt(self, blob_id: str, stored: bytes) -> bytes | None:
        # All keys of the store are confirmed, so any other number comes from a damaged row.
        return (
            from_stored(self._keys, blob_id, stored) if key_number(blob_id) in (0, *self._keys.confirmed) else None
        )

    def complete(self, file: File) -> tuple[InodeRecord, bool]:
        """Fetch a file's inline data and its missing blobs. Return its record, and whether it can be read."""
        blob, record = file.content, file.record
        if blob.metadata_bytes and not record.content:
            rows = self._remains.find("contents", blob.id)
            record = replace(record, content=rows[0][2] if rows else b"")
        if blob.placement == INLINE:
            return self._complete_inline(record, blob)
        is_readable = sum(self._ensure(file, each) for each in blob.stored_blobs()) >= blobs_needed(blob)
        if is_crc_digest(blob.sha256) and not is_hidden(file.inode.path):
            record = replace(record, inode=with_sha256_requested(record.inode))
        # The end of a long row is in a page of its own, whose loss leaves the row's structure intact.
        if blob.shards and (len(record.content) != blob.metadata_bytes or record.content.endswith(b"\0")):
            if (saved := self._remains.saved("blob_id", blob.id)) is not None:
                record = replace(record, content=saved.content)
            elif (result := reassemble(blob, self._disks)) is not None:
                record = replace(record, content=result.checksums)
            elif len(record.content) != blob.metadata_bytes or record.content.endswith(bytes(CHECKSUM_BYTES)):
                is_readable = False
        return fitted(record), is_readable

    def _complete_inline(self, record: InodeRecord, blob: BlobRef) -> tuple[InodeRecord, bool]:
        if key_number(blob.id) not in (0, *self._keys.confirmed):
            return fitted(record), False
        saved = self._remains.saved("sha256", blob.sha256) if is_damaged_inline(record, self._keys) else None
        if saved is not None and saved.inode.blob is not None:
            # The backup may have the content under another ID, to which a message is bound.
            content = self._decrypt(saved.inode.blob.id, saved.content) or b""
            record = replace(record, content=to_stored(self._keys, blob.id, content))
        is_intact = not is_damaged_inline(record, self._keys)
        if damaged_ids(record.inode) and is_intact:
            record = replace(record, inode=with_stored(record.inode, None))
        return fitted(record), is_intact

    def _ensure(self, file: File, blob: BlobRef) -> bool:
        """Restore a blob that this node's disk lacks. Return false if it is still missing."""
        tree = self._own.blobs
        if blob.placement != LocalPlacement(self._own.instance.id) or tree.has(blob.id, blob.size):
            return True
        saved = self._remains.saved("sha256", file.content.sha256)
        if self._backup is None or saved is None or not self._backup.restore(file, blob, tree, [saved]):
            return False
        for path in (tree.path(blob.id), *tree.path(blob.id).parents[:3]):
            sync_path(path)
        return True
