"""The values of the methods for the change feed."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """
    A change to a file or directory.

    :ivar kind: ``created``, ``modified``, ``attributes``, ``moved``, ``deleted`` or ``rescan``. After ``rescan``,
        list ``path`` again, because anything at or below it may have changed.
    :ivar old_path: the path before a move.
    :ivar time: the time of the change, in UTC.
    :ivar size: the size of a file.
    :ivar etag: the entity tag of a file.
    :ivar cursor: the cursor from which to resume after this change.
    """

    kind: str
    path: str
    is_directory: bool
    time: datetime
    user: str
    cursor: str
    old_path: str | None = None
    size: int | None = None
    etag: str | None = None


@dataclass(frozen=True, slots=True)
class ChangePage:
    """
    Consecutive changes, oldest first.

    :ivar cursor: the cursor for the next page. It can advance even if there are no changes.
    :ivar more: whether the feed continues after this page.
    :ivar store_id: the ID of the server's metadata store. It needs ``rescan``.
    :ivar epoch: an ID that changes whenever a node starts or notices that the store went back in time. It needs
        ``rescan``, and is missing while a start is unrecorded.
    """

    changes: Sequence[Change]
    cursor: str
    more: bool
    store_id: str | None = None
    epoch: str | None = None
