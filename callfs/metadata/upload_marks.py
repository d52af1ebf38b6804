"""
Upload marks, which record that a key has started an SFTP upload to a path and has not finished it.

A mark applies only while the path has the content that the upload was to replace, so any publication ends it.
:mod:`callfs.fs.handles.resuming` describes its effect.
"""

from __future__ import annotations

import hashlib

import msgspec

from callfs import paths
from callfs.metadata.history.items import is_unfinished
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.system_attributes import RESTORED
from callfs.model import HISTORY_ID, Inode, Principal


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

    async def item(self, metadata: IMetadataStore) -> Inode | None:
        """Return the upload's content, unless it has been restored or purged."""
        item = await metadata.get_by_id(self.item_id) if self.item_id else None
        return item if item is not None and item.parent_id == HISTORY_ID and is_unfinished(item) else None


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
