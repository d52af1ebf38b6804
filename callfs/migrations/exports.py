"""
Converts the exports of formats 1 to 7, which backups also contain, while they are read.

Their headers have the versions 1 to 6. Version 2 added the replication queue, version 3 inline content, version 4
erasure-coded files, and version 5 the record table. Version 6 marked a store with encryption keys. From format 8
on, the version is the format.
"""

from collections.abc import Iterable, Iterator
from typing import Annotated

import msgspec

from callfs.metadata.accounts import KEYS
from callfs.metadata.commands import MarkDamaged, UpdateGoal
from callfs.metadata.export_format import InodeRecord, Record, TableRecord
from callfs.migrations.stores.data_steps import Conversion
from callfs.migrations.stores.replication_queue import ReplicationTask, commands_for
from callfs.migrations.stores.superseded_keys import convert_key, end_of_grace
from callfs.model import ROOT_INODE_ID


class _QueueEntry(msgspec.Struct, frozen=True):
    inode_id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    order: ReplicationTask


class QueuedTask(msgspec.Struct, frozen=True, tag="replication", tag_field="record"):
    """The record of an entry in the replication queue."""

    replication: _QueueEntry


_decode_task = msgspec.json.Decoder(QueuedTask).decode


class OldExport:
    """
    The conversion of one export, whose records must be passed in order.

    :ivar added: the records that the export lacks. They belong after its own.
    :ivar commands: the commands to apply after all records are imported. They replace the replication queue, whose
        entries come too late to change the records of their files.
    """

    def __init__(self) -> None:
        self.added: list[Record] = []
        self.commands: list[UpdateGoal | MarkDamaged] = []
        self._conversion: Conversion | None = None
        self._end_of_grace = end_of_grace()

    def convert(self, record: Record) -> Record:
        """
        Return a record in format 8.

        :raises msgspec.DecodeError: a value that needs conversion is damaged.
        """
        if isinstance(record, TableRecord) and record.key.startswith(KEYS.prefix):
            return msgspec.structs.replace(record, value=convert_key(record.value, self._end_of_grace))
        if not isinstance(record, InodeRecord):
            return record
        if record.inode.id == ROOT_INODE_ID:
            self._conversion = Conversion(record.inode)
        if self._conversion is None:
            return record
        inode, rows = self._conversion.convert(record.inode)
        self.added += [TableRecord(key=key, value=value) for key, value in rows]
        return record if inode is record.inode else msgspec.structs.replace(record, inode=inode)

    def take_obsolete(self, line: bytes) -> bool:
        """Convert a line whose type of record no longer exists. Return false if it is not such a line."""
        try:
            entry = _decode_task(line).replication
        except msgspec.DecodeError, UnicodeDecodeError:
            return False
        self.commands += commands_for(entry.inode_id, entry.order)
        return True


def converted(records: Iterable[Record]) -> Iterator[Record]:
    """Convert the records that a salvage has taken from a database of an older format. The root comes first."""
    export = OldExport()
    yield from map(export.convert, records)
    yield from export.added
