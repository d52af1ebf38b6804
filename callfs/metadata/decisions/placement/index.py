"""The effects that keep the indexes of content in step with the inodes, in the same transaction."""

from collections.abc import Callable

from callfs.metadata.decisions.effects import Effect
from callfs.metadata.file_digests import unhashed_record
from callfs.metadata.records import DropRecords, SetRecord, key_range
from callfs.metadata.storage.layout import index_record
from callfs.model import Inode


def reindex(old: Inode | None, new: Inode | None) -> tuple[Effect, ...]:
    """Return the effects for a change of a file's blob, or of its attribute ``:stored`` or ``:sha256``."""
    return _update(_layout_record, old, new) + _update(unhashed_record, old, new)


def _layout_record(inode: Inode) -> SetRecord | None:
    row = index_record(inode)
    return None if row is None else SetRecord(row[0], None, row[1])


def _update(
    record_of: Callable[[Inode], SetRecord | None], old: Inode | None, new: Inode | None
) -> tuple[Effect, ...]:
    before = None if old is None else record_of(old)
    after = None if new is None else record_of(new)
    if before == after:
        return ()
    dropped = (DropRecords(*key_range(before.key)),) if before else ()
    return (*dropped, after) if after else dropped
