"""The values of the methods for usage."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryUsage:
    """
    The deleted files and old versions of a path or user.

    :ivar firm_bytes: the part of ``bytes`` that is under firm retention. Likewise ``firm_files``.
    :ivar complete: false if the server did not add up all items, so that the figures are lower bounds.
    :ivar s3_bytes: the further size of a path's noncurrent S3 versions and parts of uploads. Likewise ``s3_files``.
        For a user and for the whole store, they count as firm.
    """

    files: int
    bytes: int
    firm_files: int
    firm_bytes: int
    complete: bool
    s3_files: int = 0
    s3_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """
    The files at or below a path, or those that are charged to a user.

    :ivar bytes: the sum of the files' sizes, without the history.
    :ivar quota_bytes: the limit of the directory or user itself, if any. Likewise ``quota_files``. It can come from
        the parent's child quota.
    :ivar accuracy: ``current``, ``behind`` if recent changes are missing, or ``recounting`` if a part of the tree
        has not been counted yet.
    :ivar history: the history, or ``None`` if it was not requested or the key may not see it.
    """

    files: int
    bytes: int
    quota_bytes: int | None
    quota_files: int | None
    accuracy: str
    history: HistoryUsage | None


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageByUser:
    """
    The usage of all users who have files.

    :ivar accuracy: as in :class:`Usage`. Unless it is ``current``, users can be missing.
    """

    users: Mapping[str, Usage]
    accuracy: str
