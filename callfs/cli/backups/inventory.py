"""Lists and counts the files of a backup, based on its metadata export."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from callfs.cli.backups.generation import METADATA, NoBackup
from callfs.cli.metadata.export_file import Batches, open_input
from callfs.cli.output import count_text, size_text
from callfs.metadata.export.format import InodeRecord, InstanceRecord
from callfs.metadata.export.reader import ExportReader, ExportUnreadable
from callfs.model import BlobRef, Instance, LocalPlacement, S3Placement


class FileBlob(NamedTuple):
    """A blob or shard, with the path of the file that it belongs to."""

    path: str
    blob: BlobRef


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


class Inventory:
    """
    A single scan of the metadata of a backup. The attributes are complete once :meth:`blobs` is exhausted.

    :param generation: the directory of the backup.
    :param instance_id: the node that was backed up.
    :ivar files: the files of all nodes.
    :ivar in_s3: the number of files whose content is stored only in S3.
    :ivar has_blobs: whether the node's disk had any referenced blobs.
    :ivar instances: the registered nodes.
    :ivar reader: the parser, which holds the export's header and totals.
    """

    def __init__(self, generation: Path, instance_id: str) -> None:
        self.files = Total("file")
        self.in_s3 = 0
        self.has_blobs = False
        self.instances: list[Instance] = []
        self.reader = ExportReader()
        self._export = generation / METADATA
        self._placement = LocalPlacement(instance_id)

    def blobs(self) -> Iterator[FileBlob]:
        """
        Yield the blobs that were on the node's disk, then verify the checksum of the export. This call blocks.

        :raises NoBackup: the export is damaged or unreadable.
        """
        try:
            with open_input(str(self._export)) as stream:
                batches = Batches(stream)
                self.reader = batches.reader
                while records := batches.next():
                    for record in records:
                        if isinstance(record, InstanceRecord):
                            self.instances.append(record.instance)
                        elif isinstance(record, InodeRecord) and record.inode.blob is not None:
                            yield from self._count(record.inode.path, record.inode.blob)
        except ExportUnreadable as error:
            raise NoBackup(f"the metadata in {self._export} is unusable: {error}") from error
        except OSError as error:
            raise NoBackup(f"cannot read {self._export}: {error.strerror}") from error

    def _count(self, path: str, content: BlobRef) -> list[FileBlob]:
        stored = content.stored_blobs()
        self.files.add(content.size)
        self.in_s3 += bool(stored) and all(isinstance(each.placement, S3Placement) for each in stored)
        own = [FileBlob(path, each) for each in stored if each.placement == self._placement]
        self.has_blobs |= bool(own)
        return own
