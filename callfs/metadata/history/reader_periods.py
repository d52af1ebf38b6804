"""
When a directory in a share was last open, and when each subject last had a grant on it.

They show what a member could read before being shut out; see :mod:`callfs.fs.history.stranded`. Only changes are
recorded, and only the latest period of each reader. Any earlier time counts as one without access.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from callfs.grants import MAX_GRANTS_PER_DIRECTORY, settings_of, subjects_of
from callfs.metadata.history.periods import NEVER
from callfs.metadata.system_attributes import READER_PERIODS, with_attribute
from callfs.model import Inode, Principal
from callfs.sharing import is_private

_INHERITED = ""
"""Stands for the readers of the parent, whom an open directory admits."""
_MAX_PERIODS = 2 * MAX_GRANTS_PER_DIRECTORY
_decode = msgspec.json.Decoder(dict[str, tuple[int, int]]).decode


def with_reader_periods(rules: int, old: Inode, new: Inode, ancestors: Sequence[Inode], at: int) -> Inode:
    """Return a changed inode with a record of the readers that it gains and loses."""
    if rules < 6 or not new.is_directory or (before := _readers(old)) == (after := _readers(new)):
        return new
    if not _recorded(old) and not any(settings_of(each).grants for each in ancestors):
        return new
    periods = _recorded(old) | dict.fromkeys(after - before, (at, NEVER))
    periods |= {reader: (_periods(old)[reader][0], at) for reader in before - after}
    latest = sorted(periods, key=lambda reader: (reader != _INHERITED, -periods[reader][1], reader))
    text = msgspec.json.encode({reader: periods[reader] for reader in latest[:_MAX_PERIODS]}).decode()
    return with_attribute(new, READER_PERIODS, text)


def ends_of_access(directory: Inode) -> list[int]:
    """Return the times at which a directory lost readers."""
    return [end for _, end in _recorded(directory).values() if end != NEVER]


def could_read(principal: Principal, directories: Sequence[Inode], at: int) -> bool:
    """Return whether a user's grants reached the last of a chain of directories at a time."""
    is_granted = False
    for directory in directories:
        readers = {reader for reader, (start, end) in _periods(directory).items() if start <= at < end}
        inherits = _INHERITED in readers or directory.owner == principal.user
        is_granted = (is_granted and inherits) or not readers.isdisjoint(subjects_of(principal))
    return is_granted


def _readers(directory: Inode) -> set[str]:
    return {*settings_of(directory).grants, *(() if is_private(directory.mode) else (_INHERITED,))}


def _recorded(directory: Inode) -> dict[str, tuple[int, int]]:
    return _decode((directory.headers or {}).get(READER_PERIODS, "{}"))


def _periods(directory: Inode) -> dict[str, tuple[int, int]]:
    current = _readers(directory)
    # Changes in the trash are not recorded, so a period can have ended at an unknown time.
    known = {
        reader: period for reader, period in _recorded(directory).items() if period[1] != NEVER or reader in current
    }
    return dict.fromkeys(current, (0, NEVER)) | known
