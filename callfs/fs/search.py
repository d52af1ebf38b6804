"""Search below a directory: a recursive listing with a filter."""

from __future__ import annotations

import fnmatch
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from callfs import paths
from callfs.fs.context import FileContext
from callfs.fs.listing import list_page
from callfs.fs.types import Page
from callfs.metadata.user_attributes import normalize_tag, tags_in
from callfs.model import Inode, InodeType, Principal
from callfs.permissions import Access, may_read_entry

MAX_EXAMINED = 10_000
"""The maximum number of entries that one request examines."""
_PAGE_SIZE = 500


@dataclass(frozen=True, kw_only=True)
class Criteria:
    """
    The conditions that an entry must all meet. ``None`` means no condition. Sizes and tags match only files.

    :param name: a shell pattern for the whole name. Case and Unicode normalization are ignored.
    :param modified_after: the earliest mtime, inclusive.
    :param modified_before: the latest mtime, exclusive.
    :param tags: the required tags, each with its value or ``None`` for any value.
    """

    name: str | None = None
    type: InodeType | None = None
    min_size: int | None = None
    max_size: int | None = None
    modified_after: int | None = None
    modified_before: int | None = None
    tags: Sequence[tuple[str, str | None]] = ()

    @cached_property
    def _pattern(self) -> re.Pattern[str] | None:
        return None if self.name is None else re.compile(fnmatch.translate(_folded(self.name)))

    @cached_property
    def _tags(self) -> set[tuple[str, str | None]]:
        return {(normalize_tag(key), value and normalize_tag(value)) for key, value in self.tags}

    def matches(self, principal: Principal, inode: Inode) -> bool:
        """Return whether an entry matches. Tags match only if the principal can read the file."""
        if (
            self.type not in (None, inode.type)
            or (self.min_size is not None and (inode.is_directory or inode.size < self.min_size))
            or (self.max_size is not None and (inode.is_directory or inode.size > self.max_size))
            or (self.modified_after is not None and inode.mtime < self.modified_after)
            or (self.modified_before is not None and inode.mtime >= self.modified_before)
            or (self._pattern is not None and not self._pattern.match(_folded(paths.name(inode.path))))
        ):
            return False
        tags = tags_in(inode.headers) if self._tags and may_read_entry(principal, inode) else {}
        return all(key in tags and value in (None, tags[key]) for key, value in self._tags)


def _folded(text: str) -> str:
    return unicodedata.normalize("NFC", text).lower()


async def search(
    context: FileContext, principal: Principal, path: str, criteria: Criteria, after: str, limit: int
) -> Page:
    """
    Return the next descendants of a directory that match. See :func:`list_page` for the paging and the errors.

    The work per call is limited, so a page that is not the last can have few entries, or none.
    """
    found: list[Inode] = []
    directories: dict[str, Access] = {}
    examined = 0
    while True:
        page = await list_page(context, principal, path, True, None, after, _PAGE_SIZE)
        found += [inode for inode in page.entries if criteria.matches(principal, inode)]
        directories |= page.directories
        examined += _PAGE_SIZE
        if len(found) > limit:
            return Page(page.directory, found[:limit], found[limit - 1].path, directories)
        if page.after is None or len(found) == limit or examined >= MAX_EXAMINED:
            return Page(page.directory, found, page.after, directories)
        after = page.after
