"""The effects that keep the layout index in step with the inodes, in the same transaction."""

from callfs.metadata.decisions.effects import Effect
from callfs.metadata.records import DropRecords, SetRecord, key_range
from callfs.metadata.storage.layout import index_record
from callfs.model import Inode


def reindex(old: Inode | None, new: Inode | None) -> tuple[Effect, ...]:
    """Return the effects for a change of a file's blob or ``:stored`` attribute."""
    before, after = old and index_record(old), new and index_record(new)
    if before == after:
        return ()
    dropped = (DropRecords(*key_range(before[0])),) if before else ()
    return (*dropped, SetRecord(after[0], None, after[1])) if after else dropped
