"""The request and the result of a search in a store."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from callfs import paths
from callfs.metadata.name_patterns import NameFilter, NamePattern, NameWords, PathQuery
from callfs.metadata.user_attributes import normalize_tag, tags_in
from callfs.model import Inode, InodeType, Principal
from callfs.permissions import may_read_entry


@dataclass(frozen=True, kw_only=True)
class Criteria:
    """
    The conditions that an entry must all meet. ``None`` means no condition. Sizes and tags match only files.

    :param name: a shell pattern for the whole name. Case and Unicode normalization are ignored.
    :param ignore_accents: whether ``name`` also ignores accents.
    :param words: the words that the name must contain, regardless of case, accents and order.
    :param query: the words and phrases of a :class:`PathQuery`. It sees only the path that a match discloses.
    :param modified_after: the earliest mtime, inclusive.
    :param modified_before: the latest mtime, exclusive.
    :param tags: the required tags, each with its value or ``None`` for any value.
    """

    name: str | None = None
    ignore_accents: bool = False
    words: str | None = None
    query: str | None = None
    type: InodeType | None = None
    min_size: int | None = None
    max_size: int | None = None
    modified_after: int | None = None
    modified_before: int | None = None
    tags: Sequence[tuple[str, str | None]] = ()

    @cached_property
    def name_filters(self) -> Sequence[NameFilter]:
        """The compiled forms of ``words`` and ``name``, as far as they are given."""
        words = () if self.words is None else (NameWords(self.words),)
        return words if self.name is None else (*words, NamePattern(self.name, self.ignore_accents))

    @cached_property
    def path_query(self) -> PathQuery | None:
        """The compiled form of ``query``."""
        return None if self.query is None else PathQuery(self.query)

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
            or not all(each.matches(paths.name(inode.path)) for each in self.name_filters)
            or (self.path_query is not None and not self.path_query.matches(inode.path))
        ):
            return False
        tags = tags_in(inode.headers) if self._tags and may_read_entry(principal, inode) else {}
        return all(key in tags and value in (None, tags[key]) for key, value in self._tags)


@dataclass(frozen=True, kw_only=True)
class Search:
    """
    One step of a search.

    The caller checks the permissions on the result. Hidden names must not influence where a step ends or how long
    it takes, so a store applies the criteria only in *open* directories: those that ``is_readable``, and the
    subdirectories of open directories that are not closed to ``user`` or have a grant for the principal. The step
    ends at the first entry of any other directory.

    :param user: the user to whom directories can be closed, or ``None`` if none is.
    :param is_readable: returns whether the principal is known to be able to read a directory, given its path and
        its ID. Another directory may have taken that path since the last step.
    :param may_have_grants: returns whether a grant may open a closed directory or a part of it, given its path. If
        not, the store may skip its contents. It can be called in any thread.
    """

    criteria: Criteria
    principal: Principal
    user: str | None
    is_readable: Callable[[str, str], bool]
    may_have_grants: Callable[[str], bool]
    max_examined: int
    max_matches: int


@dataclass(frozen=True)
class Found:
    """
    The result of a :class:`Search`: a page of a walk, from which entries that do not match may be missing.

    :param entries: in path order. Unless the walk is finished, the last one is where it continues.
    :param omitted: the number of entries that were examined and left out.
    :param is_filtered: false if the store never leaves an entry out.
    """

    entries: Sequence[Inode]
    omitted: int
    is_finished: bool
    is_filtered: bool = True
