"""Detects the selected changes that the history cannot undo, or cannot even show."""

from collections.abc import Sequence

from callfs import paths
from callfs.fs.history.limited.contents import PURGED
from callfs.fs.history.limited.entries import is_earlier_content
from callfs.fs.history.limited.selection import Selection
from callfs.fs.history.timeline import UNKNOWN_CHANGES
from callfs.fs.history_items import FoundItem
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.history.authors import last_edit
from callfs.metadata.history.periods import end_of_period
from callfs.metadata.history.policy import SECOND, kept_since, rule_of
from callfs.metadata.history.traces import NO_NAME, Cause, Trace
from callfs.model import Inode


def policy_gap(chain: Sequence[Inode], after: int, now: int) -> str | None:
    """Return why the history of the last inode of a chain may lack changes after a time."""
    keep, created_at = rule_of(chain, now).keep, chain[-1].created_at
    if versioning_of(chain) is not None:
        return "it has S3 versioning and is not rolled back; restore its object versions through S3"
    if not keep:
        return "it keeps no history, so changes there can't be detected"
    if max(after, created_at) <= now - keep * SECOND or created_at <= after < kept_since(chain):
        return "its history does not reach back that far, so deleted files may be missing"
    return None


def is_nameless(trace: Trace, entry: FoundItem) -> bool:
    """Return whether a trace tells only the directory of its entries."""
    return trace.cause is Cause.MERGED or paths.name(entry.retained.path) == NO_NAME


def loss(selection: Selection, trace: Trace, entry: FoundItem) -> str | None:
    """Return the problem with a destroyed entry, unless the rollback would have left it in the history."""
    if trace.cause is Cause.MERGED:
        return UNKNOWN_CHANGES
    if not selection.may_include(entry.retained):
        return None
    if not is_nameless(trace, entry):
        # The verdict on a file's content reports the version that it needs.
        return None if is_earlier_content(entry) or selection.has_made(entry.inode) else PURGED
    # A nameless trace has an edit only if the same actor wrote and ended all its entries.
    if last_edit(entry.inode) and not end_of_period(entry.inode, entry.retained.at, selection.after):
        return None
    fate = "deleted permanently" if trace.cause is Cause.ERASED else "purged before it expired"
    return f"something that these changes removed from it was {fate}; restore it from a backup"
