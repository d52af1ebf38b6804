"""Lists and counts the files of a backup, based on its metadata export."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from callfs.cli.backups.generation import CLUSTER, METADATA, NoBackup
from callfs.cli.metadata.export_file import Batches, open_input
from callfs.cli.output import count_text, size_text
from callfs.fs.display import ExportedPaths, displayed
from callfs.metadata.export.format import InodeRecord, InstanceRecord
from callfs.metadata.export.reader import ExportReader, ExportUnreadable
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, ErasurePlacement, Inode, Instance, LocalPlacement


class FileBlob(NamedTuple):
    """A blob or shard, with the path of the file that it belongs to."""

    path: str
    blob: BlobRef


class File(NamedTuple):
    """
    A file whose content is backed up or restored.

    :param label_path: its path, or its former path if it is retained.
    """

    inode: Inode
    label_path: str

    @property
    def path(self) -> str:
        """The path for messages."""
        return displayed(self.inode.path, self.label_path)


@dataclass
class Total:
    """A number of files or blobs, and their combined size in bytes."""

    noun: str
    count: int = 0
    size: int = 0

    def add(self, size: int) -> None:
        """Count one more."""
        self.count += 1
        self.size += size

    def __str__(self) -> str:
        return f"{count_text(self.count, self.noun)} ({size_text(self.size)})"


def blobs_needed(content: BlobRef) -> int:
    """Return the number of copies or shards that are enough to restore a file."""
    return content.placement.data_shards if isinstance(content.placement, ErasurePlacement) else 1


class Inventory:
    """
    A single scan of the metadata of a backup. The attributes are complete once an iterator is exhausted.

    :param generation: the directory of the backup.
    :param instance_id: the node that was backed up, or :data:`CLUSTER`.
    :ivar files: the files of all nodes.
    :ivar in_s3: the number of files whose content is stored only in S3.
    :ivar has_blobs: whether the node's disk had any referenced blobs.
    :ivar marked: the paths of the files whose copy or shard on the node is marked as damaged.
    :ivar instances: the registered nodes.
    :ivar reader: the parser, which holds the export's header and totals.
    """

    def __init__(self, generation: Path, instance_id: str) -> None:
        self.files = Total("file")
        self.in_s3 = 0
        self.has_blobs = False
        self.marked: list[str] = []
        self.instances: list[Instance] = []
        self.reader = ExportReader()
        self._export = generation / METADATA
        self._placement = LocalPlacement(instance_id)

    def blobs(self) -> Iterator[FileBlob]:
        """
        Yield the blobs that were on the node's disk. For a cluster, yield all, with their digests as IDs.

        :raises NoBackup: the export is damaged or unreadable.
        """
        for file in self.on_disks():
            inode = file.inode
            assert inode.blob is not None
            for each in inode.blob.stored_blobs():
                if self._placement.instance_id == CLUSTER:
                    yield FileBlob(file.path, msgspec.structs.replace(each, id=each.sha256.hex()))
                elif each.placement == self._placement:
                    self.has_blobs = True
                    if each.id in damaged_ids(inode):
                        self.marked.append(file.path)
                    yield FileBlob(file.path, each)

    def on_disks(self) -> Iterator[File]:
        """
        Yield the files that had content on any node's disk, then verify the checksum of the export. This blocks.

        :raises NoBackup: the export is damaged or unreadable.
        """
        try:
            with open_input(str(self._export)) as stream:
                batches = Batches(stream)
                self.reader, exported = batches.reader, ExportedPaths()
                while records := batches.next():
                    for record in records:
                        if isinstance(record, InstanceRecord):
                            self.instances.append(record.instance)
                        elif isinstance(record, InodeRecord):
                            former = exported.former(record.inode)
                            if self._count(record.inode.blob):
                                yield File(record.inode, former)
        except ExportUnreadable as error:
            raise NoBackup(f"the metadata in {self._export} is unusable: {error}") from error
        except OSError as error:
            raise NoBackup(f"cannot read {self._export}: {error.strerror}") from error

    def _count(self, content: BlobRef | None) -> bool:
        """Count a file, and return whether it has content on a disk."""
        if content is None:
            return False
        stored = content.stored_blobs()
        is_on_disk = any(isinstance(each.placement, LocalPlacement) for each in stored)
        self.files.add(content.size)
        self.in_s3 += bool(stored) and not is_on_disk
        return is_on_disk
