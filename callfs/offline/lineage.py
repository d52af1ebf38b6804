"""
Tells a restored store from the one that was backed up. Both have the same store ID, and both may be running.

Each restore of the metadata starts a new *installation*. Its ID is an exported record, so all nodes of a cluster
share it, and it survives a migration or a conversion.
"""

import secrets
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from callfs.fs.changes.position import POSITION_KEY, Position, as_record, from_record
from callfs.metadata.export_format import Record, TableRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind

ORIGINAL = "original"
"""The ID of an installation that does not come from a restore."""
_MAX_ANCESTORS = 100
_MAX_SEEN = 100


class Seen(msgspec.Struct, frozen=True):
    """
    The newest backups at the source of a restore. The restore knowingly gives up what they have in addition.

    :param positions: the position of the newest backup of each line.
    :param at: the time of the newest backup if none has a position, or else 0.
    """

    positions: tuple[Position, ...] = ()
    at: int = 0

    def __add__(self, other: Seen) -> Seen:
        return Seen((*self.positions, *other.positions)[-_MAX_SEEN:], max(self.at, other.at))


class Lineage(msgspec.Struct, frozen=True):
    """The ID of an installation, the IDs of those from which it descends, oldest first, and what it replaces."""

    id: str = ORIGINAL
    ancestors: tuple[str, ...] = ()
    seen: Seen = Seen()


_LINEAGES = RecordKind("recovery", Lineage)
_NAME = "lineage"
LINEAGE_KEY = _LINEAGES.prefix + _NAME


async def read_lineage(store: IMetadataStore) -> Lineage:
    """Return the lineage of an open store."""
    found = await _LINEAGES.read(store, _NAME)
    return Lineage() if found is None else found.value


def as_new_installation(records: Iterable[Record], seen: Seen) -> Iterator[Record]:
    """Yield the records of a backup, with the lineage of a new descendant."""
    parent = Lineage()
    for record in records:
        if isinstance(record, TableRecord) and record.key == LINEAGE_KEY:
            parent = msgspec.msgpack.decode(record.value, type=Lineage)
        elif isinstance(record, TableRecord) and record.key == POSITION_KEY:
            # The predecessor's rewind must not excuse this installation for lacking its later backups.
            yield as_record(msgspec.structs.replace(from_record(record.value), rewind=""))
        else:
            yield record
    child = Lineage(secrets.token_hex(8), (*parent.ancestors, parent.id)[-_MAX_ANCESTORS:], seen)
    yield TableRecord(key=LINEAGE_KEY, value=msgspec.msgpack.encode(child))


def trial_record(config_file: Path) -> Path:
    """Return the file that exists from the restore of a trial until its promotion has succeeded."""
    return config_file.with_name(".trial-backups")


def restore_record(config_file: Path) -> Path:
    """Return the file that exists until ``callfs setup --restore`` has succeeded, and delays a takeover."""
    return config_file.with_name(".unfinished-restore")
