"""
Upload marks, which record that a key has started an SFTP upload to a path and has not finished it.

A mark applies only while the path has the content that the upload was to replace, so any publication ends it.
:mod:`callfs.fs.handles.resuming` describes its effect.
"""

import hashlib

import msgspec

from callfs import paths
from callfs.metadata.history.items import is_unfinished, retained_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.system_attributes import RESTORED
from callfs.model import HISTORY_ID, Inode, Principal

MAX_UPLOAD_TIME = 7 * 86_400 * SECOND
"""After this time, an upload without an item is assumed to have ended in a crash."""
MIN_GUARD_TIME = 86_400 * SECOND
"""A replacement shows its progress this long without its item, so that a client that retries starts over."""


class UploadMark(msgspec.Struct, frozen=True, array_like=True):
    """
    An upload that is running or was interrupted.

    :param at: when it began.
    :param target_id: the file that it replaces, or an empty string for a new file.
    :param target_content: that file's :func:`content_stamp`.
    :param mode: the mode of a new file.
    :param is_truncating: whether it has given up the old content. If not, it may be an edit in place.
    :param start_digest: the SHA-256 of its first bytes, by which it is recognized if its content is lost.
    :param item_id: the item in the trash that holds its content, once its session has ended.
    :param kept_bytes: the length of the item's prefix that has no gap.
    """

    at: int
    target_id: str
    target_content: str
    mode: int
    is_truncating: bool
    start_digest: bytes = b""
    item_id: str = ""
    kept_bytes: int = 0

    def applies_to(self, file: Inode | None) -> bool:
        """Return whether the upload was to replace this content, or to create a file if there is none."""
        return self.target_id == ("" if file is None else file.id) and self.target_content == content_stamp(file)

    async def item(self, metadata: IMetadataStore, now: int) -> Inode | None:
        """Return the upload's content, unless it has expired, or has been restored or purged."""
        item = await metadata.get_by_id(self.item_id) if self.item_id else None
        if item is None or item.parent_id != HISTORY_ID or not is_unfinished(item):
            return None
        return item if now < retained_of(item).expires_at else None

    def has_ended(self, item: Inode | None, now: int) -> bool:
        """Return whether nothing is left to resume, given :meth:`item`. The mark then only refuses appends."""
        if not self.item_id:
            return self.at + MAX_UPLOAD_TIME < now
        return item is None and (not self.target_id or self.at + MIN_GUARD_TIME < now)


UPLOAD_MARKS = RecordKind("resume", UploadMark)
"""The marks, named by :func:`mark_name`."""


def content_stamp(file: Inode | None) -> str:
    """Return a text that changes with every write and restore of a file, but not with its attributes."""
    if file is None:
        return ""
    return f"{file.content_id} {(file.headers or {}).get(RESTORED, '')}"


def directory_prefix(principal: Principal, directory: str) -> str:
    """Return the prefix of the names of a key's marks in a directory."""
    return _digest(f"{principal.user}\0{principal.key_id or ''}\0{directory}") + "/"


def mark_name(principal: Principal, path: str) -> str:
    """Return the name of a record. It consists of hashes, because the name of a purged file may be confidential."""
    return directory_prefix(principal, paths.parent(path)) + _digest(paths.name(path))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
