"""The values of the methods for policies."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

PolicyValue = int | str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """
    The policy of a directory. Sizes are in bytes and ages in seconds.

    :ivar storage: the fields of the storage policy that the directory sets itself.
    :ivar effective_storage: the value in effect for every field.
    :ivar storage_sources: the directory that each of those values comes from, or ``None`` for a default.
    :ivar warnings: the parts of the policy that the cluster is too small for.
    :ivar quota: the limits that the directory sets itself, as ``bytes`` and ``files``.
    :ivar child_quota: the limits that it gives to each subdirectory, in the same form.
    :ivar effective_quotas: the limits of the directory and of the ancestors that you may read, by path.
    :ivar others_may_create: whether users without a grant may create entries.
    :ivar others_may_create_source: the directory that this value comes from, or ``None`` for the default.
    :ivar history: the fields of the history policy that the directory sets: ``keep``, ``overwrites``,
        ``purgeable`` and ``firm``.
    :ivar effective_history: the value in effect for each, and ``history_sources`` the directory that it comes from.
    :ivar history_warnings: the fields that have no effect here, and why.
    :ivar quota_warnings: says so if the directory's quota is below its usage, and what a new child quota does.
    :ivar held_keep: the earlier firm ``keep`` that still applies after it was reduced, if any.
    :ivar held_until: when that reduction takes effect.
    :ivar s3: the bucket's versioning, object lock and lifecycle rules in the API's format, if it has any.
    :ivar may_publish: who may publish in the bucket, if it sets that.
    :ivar expire_after: the time after their last change at which files are deleted, or 0 for never.
    :ivar expiry_source: the directory that sets it, ``expiry_set_by`` the user who did, and ``expiry_set_at`` when.
    :ivar expiry_stopped: whether that user is gone or no longer manages the directory, so that nothing expires.
    :ivar expiring_files: after :meth:`Client.set_expire_after`, the number of existing files that will expire.
    :ivar expiring_is_complete: false if that count stopped before the end of a large directory.
    :ivar sharing: always ``explicit``.
    :ivar sharing_source: always ``None``.
    """

    path: str
    storage: Mapping[str, PolicyValue]
    effective_storage: Mapping[str, PolicyValue]
    storage_sources: Mapping[str, str | None]
    warnings: tuple[str, ...]
    quota: Mapping[str, int]
    effective_quotas: Mapping[str, Mapping[str, int | None]]
    others_may_create: bool
    others_may_create_source: str | None
    history: Mapping[str, int | bool]
    effective_history: Mapping[str, int | bool]
    history_sources: Mapping[str, str | None]
    history_warnings: tuple[str, ...]
    held_keep: int | None
    held_until: datetime | None
    quota_warnings: tuple[str, ...] = ()
    s3: Mapping[str, Any] | None = None
    may_publish: str | None = None
    sharing: str | None = None
    sharing_source: str | None = None
    child_quota: Mapping[str, int] = field(default_factory=dict)
    expire_after: int = 0
    expiry_source: str | None = None
    expiry_set_by: str | None = None
    expiry_set_at: datetime | None = None
    expiry_stopped: bool = False
    expiring_files: int | None = None
    expiring_is_complete: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyPreview:
    """
    The result that a change of policy would have.

    :ivar files: the number of files examined. The sizes are the space that they use, now and after the change.
    :ivar free_bytes: the free space on all disks together, if known.
    :ivar is_complete: whether all files below the directory were examined.
    """

    policy: Policy
    files: int
    disk_bytes: int
    s3_bytes: int
    new_disk_bytes: int
    new_s3_bytes: int
    free_bytes: int | None
    is_complete: bool


@dataclass(frozen=True, kw_only=True)
class RecallBatch:
    """
    The result of one batch of :meth:`Client.recall_batches`.

    :ivar files: the number of files that were changed, or would be.
    :ivar bytes: the size of their new copies and shards.
    :ivar failed: the path and the reason for each file that stays in S3.
    """

    files: int
    bytes: int
    failed: tuple[tuple[str, str], ...]
