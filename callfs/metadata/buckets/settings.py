"""
The settings of a bucket that only some requests need: CORS rules, lifecycle rules, tags and default encryption.

Each is a record, so that it is not read with every path. The bucket's ``:settings`` attribute lists their names.
"""

from callfs.metadata.commands import Command
from callfs.metadata.records import DropRecords, RecordKind, key_range
from callfs.metadata.system_attributes import SETTINGS
from callfs.model import Inode, Principal

BUCKET_SETTINGS = RecordKind("bucket", bytes)
"""The encoded settings, named by :func:`record_name`."""

DEFAULT_ENCRYPTION = "encryption"
"""The setting that demands encryption. It can be set only after ``SetEncryption``."""


def record_name(name: str, bucket_id: str) -> str:
    """Return the name of a setting's record."""
    return f"{name}/{bucket_id}"


def setting_names(bucket: Inode) -> list[str]:
    """Return the names of the settings that a bucket has."""
    return bucket.headers.get(SETTINGS, "").split() if bucket.headers else []


def drop_settings(bucket: Inode) -> list[DropRecords]:
    """Return the effects that delete the settings of a directory that is being removed or replaced."""
    keys = [BUCKET_SETTINGS.prefix + record_name(name, bucket.id) for name in setting_names(bucket)]
    return [DropRecords(*key_range(key)) for key in keys]


def has_default_encryption(bucket: Inode) -> bool:
    """Return whether a bucket demands that new content be encrypted."""
    return DEFAULT_ENCRYPTION in setting_names(bucket)


class SetBucketSetting(Command[None], frozen=True, kw_only=True, tag="set_bucket_setting"):
    """
    Replace a setting of a bucket, or delete it if ``value`` is ``None``.

    :raises callfs.errors.FileNotFound: the bucket does not exist.
    :raises callfs.errors.PermissionDenied: the principal does not manage the bucket.
    :raises callfs.errors.BadRequest: the value is too large.
    """

    principal: Principal
    path: str
    name: str
    value: bytes | None

    def locks(self) -> tuple[str, ...]:
        return (self.path,)
