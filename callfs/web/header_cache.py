"""A cache of the response headers of files, with their serialization."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from callfs.model import Inode
from callfs.web.messages import SharedHeaders

V = TypeVar("V")

_MAX_FILES = 2048


class HeaderCache(Generic[V]):
    """
    The headers of recently served files. An entry is valid until its inode changes.

    :param build: returns the headers for an inode and a variant, and depends on nothing else.
    """

    def __init__(self, build: Callable[[Inode, V], Mapping[str, str]]) -> None:
        self._build = build
        self._entries: dict[str, tuple[Inode, V, SharedHeaders]] = {}

    def get(self, inode: Inode, variant: V) -> SharedHeaders:
        """Return the headers of a file."""
        found = self._entries.get(inode.id)
        if found is not None and (found[0] is inode or found[0] == inode) and found[1] == variant:
            return found[2]
        headers = SharedHeaders(self._build(inode, variant))
        if len(self._entries) >= _MAX_FILES:
            self._entries.clear()
        self._entries[inode.id] = inode, variant, headers
        return headers
