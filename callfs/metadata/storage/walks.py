"""
Records of the walks that bring the goals below a directory up to date. Each is named after the directory's ID.

A policy change or a directory move only writes such a record, so neither depends on the size of the tree.
"""

import msgspec

from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_range


class Walk(msgspec.Struct, frozen=True):
    """
    The progress of a walk.

    :param at: when the walk was requested, or when a tiering walk last ended.
    :param after: the cursor of ``walk_below``.
    """

    at: int
    after: str = ""


WALKS = RecordKind("walk", Walk)
"""The pending walks. While there is one, the layout index may have outdated goals or lack files."""
TIERING = RecordKind("tiering", Walk)
"""The directories whose policy sets ``s3_after``, which are walked repeatedly."""


def restart(kind: RecordKind[Walk], directory_id: str, at: int) -> tuple[DropRecords, SetRecord]:
    """Return the effects that start a walk from the beginning, even if it is in progress."""
    return DropRecords(*key_range(kind.prefix + directory_id)), kind.create(directory_id, Walk(at))
