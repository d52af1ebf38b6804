"""
The periods during which an inode was the content of its path, which tell a rollback what to restore.

Clients can set the mtime, so a period starts when the blob was written. Restoring an inode starts a new period. Its
``:restored`` attribute then holds the start and end of the earlier ones, followed by the start of the current one.
A tree is restored in one step, so its entries inherit the gaps between the periods of their ancestors.
"""

from collections.abc import Sequence

import msgspec

from callfs.metadata.history.lineage import lineage_of, stay_of
from callfs.metadata.storage.stored import written_at
from callfs.metadata.system_attributes import RESTORED, with_attribute
from callfs.model import Inode

NEVER = 1 << 62
"""The end of a live inode's current period."""

_MAX_EARLIER_PERIODS = 16
_decode = msgspec.json.Decoder(list[int]).decode


def _bounds(inode: Inode, ended_at: int) -> list[int]:
    if inode.headers and RESTORED in inode.headers:
        return [*_decode(inode.headers[RESTORED]), ended_at]
    if inode.is_directory:
        return [inode.created_at, ended_at]
    # The time of the write is truncated to milliseconds, and may be that of a later relocation.
    return [max(inode.created_at, min(written_at(inode) + 999, inode.ctime)), ended_at]


def end_of_period(inode: Inode, ended_at: int, at: int) -> int | None:
    """
    Return the end of the period that includes ``at``, or ``None`` if there is none.

    :param ended_at: when the inode was retained, or :data:`NEVER`.
    """
    bounds = _bounds(inode, ended_at)
    return next((end for start, end in zip(bounds[::2], bounds[1::2], strict=True) if start <= at < end), None)


def first_since(file: Inode) -> int:
    """Return when a file's content was written."""
    return _bounds(file, NEVER)[0]


def current_since(file: Inode) -> int:
    """Return when a live file's content was written or last restored."""
    return _bounds(file, NEVER)[-2]


def was_changed_since(file: Inode, at: int) -> bool:
    """Return whether a file or its predecessor existed at a time, but got this content only later."""
    return min(file.created_at, stay_of(file).document_since) <= at < first_since(file)


def was_in_history(inode: Inode, at: int) -> bool:
    """Return whether a time lies between the deletion of an inode and its restore."""
    overwritten_at = lineage_of(inode).overwritten_at
    return any(end <= at < start and end not in overwritten_at for end, start in _gaps(inode))


def overwrites_of(version: Inode, retained_at: int) -> tuple[int, ...]:
    """Return the lineage's ``overwritten_at`` for an earlier version that is being restored."""
    times = (*lineage_of(version).overwritten_at, retained_at)
    return tuple(end for end, _ in _gaps(version) if end in times)


def with_inherited_gaps(inode: Inode, ancestors: Sequence[Inode]) -> Inode:
    """Return an inode with the periods that result from the restores of its ancestors."""
    gaps = [gap for each in ancestors if each.headers and RESTORED in each.headers for gap in _gaps(each)]
    for end, start in sorted(gaps):
        if end >= _bounds(inode, NEVER)[-2]:
            inode = with_new_period(inode, end, start)
    return inode


def with_new_period(inode: Inode, retained_at: int, at: int) -> Inode:
    """Return a retained inode with the attribute that it has after a restore to its former path."""
    bounds = _bounds(inode, retained_at)[-2 * _MAX_EARLIER_PERIODS :]
    return with_attribute(inode, RESTORED, msgspec.json.encode([*bounds, at]).decode())


def with_explicit_periods(inode: Inode) -> Inode:
    """Return an inode whose periods no longer depend on its blob."""
    return with_attribute(inode, RESTORED, msgspec.json.encode(_bounds(inode, NEVER)[:-1]).decode())


def _gaps(inode: Inode) -> list[tuple[int, int]]:
    bounds = _bounds(inode, NEVER)
    return list(zip(bounds[1::2], bounds[2::2], strict=False))
