"""Finds the unfinished uploads at and below a path, so that one customer's request does not visit all others'."""

from collections.abc import Sequence
from itertools import islice

from callfs import paths
from callfs.metadata.erase_orders import tag_of
from callfs.metadata.quotas import quotas_along
from callfs.model import Inode, Principal

_MAX_DEPTH = 8
"""The number of levels that are indexed. It limits the memory for an upload with a very deep path."""
_DEEPER = b""
"""The tag of all uploads that have further levels."""


def quota_scope(principal: Principal, chain: Sequence[Inode], path: str) -> str | None:
    """Return the directory whose uploads can share a quota with one of a path, or ``None`` if it has no quota."""
    if principal.quota is not None:
        return paths.ROOT
    return next((part[-1].path for part, _ in quotas_along(chain, path)), None)


class UploadIndex:
    """The IDs of uploads, by the tags of their paths and ancestors. A result can include further uploads."""

    def __init__(self) -> None:
        self._ids: dict[bytes, dict[str, None]] = {}  # the inner ones are ordered sets

    def add(self, upload_id: str, path: str) -> None:
        """Add an upload."""
        for tag in _tags(path):
            self._ids.setdefault(tag, {})[upload_id] = None

    def remove(self, upload_id: str, path: str) -> None:
        """Remove an upload, which was added with this path."""
        for tag in _tags(path):
            del self._ids[tag][upload_id]
            if not self._ids[tag]:
                del self._ids[tag]

    def within(self, path: str) -> list[str]:
        """Return the uploads at and below a path, in the order in which they were added."""
        return list(self._ids.get(tag_of(_levels(path)[: _MAX_DEPTH + 1][-1]), ()))

    def with_tag(self, tag: bytes) -> list[str]:
        """Return the uploads at and below the path that has a tag; see :mod:`callfs.metadata.erase_orders`."""
        return list(self._ids.get(tag) or self._ids.get(_DEEPER) or ())


def _levels(path: str) -> list[str]:
    """Return the root, the indexed levels of a path, and one more if it is deeper."""
    return [*islice(paths.ancestors(path), _MAX_DEPTH + 1), path]


def _tags(path: str) -> list[bytes]:
    return [tag_of(each) if depth <= _MAX_DEPTH else _DEEPER for depth, each in enumerate(_levels(path))]
