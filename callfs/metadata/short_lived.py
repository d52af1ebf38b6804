"""The records that connect a client's requests for at most a minute. Exports omit them."""

import msgspec

from callfs.metadata.records import RecordKind


class ReservedName(msgspec.Struct, frozen=True):
    """
    A name that an exclusive open holds; see :mod:`callfs.fs.handles.reservations`.

    :param at: when it was reserved or last renewed.
    :param token: random, to identify the open.
    :param key_id: the stored key of the session.
    """

    at: int
    token: bytes
    key_id: str | None


class FailedReplacement(msgspec.Struct, frozen=True):
    """
    An upload by rclone that has failed to replace a file; see :mod:`callfs.fs.failed_replacements`.

    :param content: the file's :func:`callfs.metadata.upload_marks.content_stamp`.
    """

    at: int
    content: str


RESERVED_NAMES = RecordKind("short-lived/reserved", ReservedName)
"""Named ``<directory ID>/<hash of the name>``."""
FAILED_REPLACEMENTS = RecordKind("short-lived/failed-replacement", FailedReplacement)
"""Named ``<inode ID>/<user>/<key ID>``."""
