"""
The progress of ``callfs sync`` into a directory, by the directory's ID.

The record is in the target's own store, so a backup of the target has the cursor that matches its files.
"""

import msgspec

from callfs.metadata.records import RecordKind


class SyncTarget(msgspec.Struct, frozen=True, kw_only=True):
    """
    The last report of the process that writes to a directory.

    :param session: identifies that process. Its reports are refused once another has taken over.
    :param checkpoint: the process's own notes, which can contain names.
    :param is_monitored: whether a lag is an alarm. An ordinary user's sync must not be able to raise one.
    :param current_at: when the directory last had all changes of its source, or ``None`` if it never had.
    :param problem: why the sync is behind, if it is.
    :param needs_action: whether the problem is more than an outage.
    :param excludes: the patterns that later runs must apply too. They can contain names.
    """

    user: str
    session: str
    source: str
    store_id: str | None
    cursor: str
    checkpoint: str
    is_watching: bool
    is_monitored: bool
    started_at: int
    reported_at: int
    current_at: int | None
    problem: str
    needs_action: bool
    excludes: list[str] = []


SYNC_TARGETS = RecordKind("sync", SyncTarget)
