"""
When a directory in a share was open, and when each subject had a grant on it.

They show what a member could read before being shut out; see :mod:`callfs.fs.history.stranded`. Only changes are
recorded, and only the latest periods. Any other time counts as one without access.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from callfs.grants import MAX_GRANTS_PER_DIRECTORY, settings_of, subjects_of
from callfs.metadata.history.periods import NEVER
from callfs.metadata.system_attributes import READER_PERIODS, with_attribute
from callfs.model import Inode, Principal
from callfs.sharing import is_private

_INHERITED = ""
"""Stands for the readers of the parent, whom an open directory admits."""
_MAX_PERIODS = 2 * MAX_GRANTS_PER_DIRECTORY


class _Period(NamedTuple):
    """:param parent_id: where the directory was at the end. This outlasts the traces of later moves."""

    reader: str
    start: int
    end: int = NEVER
    parent_id: str = ""


_decode = msgspec.json.Decoder(list[_Period]).decode


def with_reader_periods(old: Inode, new: Inode, ancestors: Sequence[Inode], at: int) -> Inode:
    """Return a changed inode with a record of the readers that it gains and loses."""
    if not new.is_directory or (before := _readers(old)) == (after := _readers(new)):
        return new
    is_revocation = bool(before - after - {_INHERITED})
    if not (_recorded(old) or is_revocation or any(settings_of(each).grants for each in ancestors)):
        return new
    periods = [_Period(reader, at) for reader in after - before]
    for each in _periods(old):
        ends = each.end == NEVER and each.reader not in after
        periods.append(each._replace(end=at, parent_id=old.parent_id or "") if ends else each)
    latest = sorted(periods, key=lambda each: (-each.end, each))[:_MAX_PERIODS]
    return with_attribute(new, READER_PERIODS, msgspec.json.encode(latest).decode())


def ends_of_access(directory: Inode) -> dict[int, str]:
    """Return the times at which a directory lost readers, each with the ID of its parent then."""
    return {each.end: each.parent_id for each in _recorded(directory) if each.end != NEVER}


def could_read(principal: Principal, directories: Sequence[Inode], at: int) -> bool:
    """Return whether a user's grants reached the last of a chain of directories at a time."""
    is_granted = False
    for directory in directories:
        readers = {each.reader for each in _periods(directory) if each.start <= at < each.end}
        inherits = _INHERITED in readers or directory.owner == principal.user
        is_granted = (is_granted and inherits) or not readers.isdisjoint(subjects_of(principal))
    return is_granted


def _readers(directory: Inode) -> set[str]:
    return {*settings_of(directory).grants, *(() if is_private(directory.mode) else (_INHERITED,))}


def _recorded(directory: Inode) -> list[_Period]:
    return _decode((directory.headers or {}).get(READER_PERIODS, "[]"))


def _periods(directory: Inode) -> list[_Period]:
    current = _readers(directory)
    if not (recorded := _recorded(directory)):
        return [_Period(reader, 0) for reader in current]
    # Changes in the trash are not recorded, so a period can have ended at an unknown time.
    return [each for each in recorded if each.end != NEVER or each.reader in current]
