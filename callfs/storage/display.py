"""
The paths by which logs, reports and labels name files that may be in the history.

The actual path of a retained file contains a control character, and means nothing to users.
"""

from callfs import paths
from callfs.metadata.buckets.multipart import is_resumable
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, Kind, item_path, retained_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from callfs.runtime.written_file import PART_PREFIX

_LABELS = {Kind.VERSION: "a noncurrent S3 version", Kind.UPLOAD: "in an unfinished S3 upload"}
_PARTIAL_UPLOAD = "/partial-upload"
"""Stands for the path of a partial tus upload, which has none yet."""


async def former_path(metadata: IMetadataStore, path: str) -> str:
    """
    Return the path that a retained file had before. A path that is not hidden is returned unchanged.

    A part of an upload never had a path. It gets its label instead, which a rebuild cannot take for one.
    """
    return _former(await metadata.get(item_path(path)), path) if paths.is_hidden(path) else path


async def display_path(metadata: IMetadataStore, path: str) -> str:
    """Return a file's path for a message: for a retained file, its former path and its version."""
    item = await metadata.get(item_path(path)) if paths.is_hidden(path) else None
    if item is not None and is_resumable(item):
        return f"{_within(item, path)} (in an unfinished resumable upload)"
    if item is not None and (label := _LABELS.get(retained_of(item).kind)):
        return f"{_within(item, path)} ({label})"
    return displayed(path, _within(item, path)) if paths.is_hidden(path) else path


def displayed(path: str, former: str) -> str:
    """Like :func:`display_path`, if the result of :func:`former_path` is known."""
    if former.startswith(PART_PREFIX):
        return f"{former.removeprefix(PART_PREFIX)}/{paths.name(path)} (in an unfinished upload)"
    return f"{former} (in the history, version {paths.name(item_path(path))})" if paths.is_hidden(path) else path


class ExportedPaths:
    """Finds the former paths of the inodes of an export, which must all be passed to :meth:`former` in order."""

    def __init__(self) -> None:
        self._item: Inode | None = None

    def former(self, inode: Inode) -> str:
        """Like :func:`former_path`."""
        if not paths.is_hidden(inode.path) or inode.path in HIDDEN_DIRECTORIES:
            return inode.path
        if inode.path == item_path(inode.path):
            self._item = inode  # all versions have the same length, so an item's entries directly follow it
        return _former(self._item, inode.path)


def _former(item: Inode | None, path: str) -> str:
    if item is not None and item.path != path and retained_of(item).kind is Kind.UPLOAD:
        return PART_PREFIX + _within(item, item.path)
    return _within(item, path)


def _within(item: Inode | None, path: str) -> str:
    """Return the former path of an item or of an entry in it. It is truncated if the item no longer exists."""
    top = paths.ELLIPSIS if item is None else retained_of(item).path
    return (_PARTIAL_UPLOAD if top == paths.ROOT else top) + path.removeprefix(item_path(path))
