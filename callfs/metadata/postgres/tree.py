"""
Walks the directory tree in the PostgreSQL store.

Directories are read in batches rather than one by one, because most are small and the round trip costs more than
the rows.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice

from callfs import paths
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.lookup import BLOB, COLUMNS, DOWN, DOWN_FROM, path_segments
from callfs.metadata.sql.rows import inode_from_row
from callfs.metadata.sql.walk import Entry, pending_siblings, walk
from callfs.model import ROOT_INODE_ID, Inode

# ruff: noqa: S608 -- statements are built only from constants

_PREFETCH_DIRECTORIES = 64
_PREFETCH_ROWS = 16
_MAX_CACHED_DIRECTORIES = 256

OF_CHILDREN = f"""FROM callfs_fs_tree i {BLOB}
    WHERE i.parent_id = %s AND i.name > %s ORDER BY i.parent_id, i.name LIMIT %s"""
CHILDREN = f"SELECT {COLUMNS} {OF_CHILDREN}"
FIRST_CHILDREN = f"""SELECT {COLUMNS} FROM unnest(%s::uuid[]) w (id) CROSS JOIN LATERAL (
    SELECT * FROM callfs_fs_tree c WHERE c.parent_id = w.id AND c.name > '' ORDER BY c.parent_id, c.name LIMIT %s) i
    {BLOB}"""
# The names for each depth form one array element, so that no name is compared with directories at another depth. A
# subquery with a limit runs once per name. With a plain join, stale statistics can make the planner scan all names.
RESUME_SIBLINGS = f"""{DOWN_FROM} SELECT {COLUMNS} FROM way
    CROSS JOIN LATERAL unnest(string_to_array((%s::text[])[way.depth + 1], '/')) w (name)
    CROSS JOIN LATERAL (
    SELECT * FROM callfs_fs_tree c WHERE c.parent_id = way.id AND c.name = w.name LIMIT 1) i {BLOB}"""
ID_BY_PATH = f"{DOWN} SELECT id FROM way WHERE depth = %s"


def walk_path(
    connection: Connection, directory: str, after_path: str = "", deepest: int | None = None
) -> Iterator[Inode]:
    """
    Iterate over a directory's descendants in path order. Must be called inside a transaction.

    :param after_path: start after this path.
    :param deepest: the maximum depth of the paths to include.
    """
    top_id = id_at(connection, directory)
    return iter(()) if top_id is None else walk_from(connection, (directory, top_id), after_path, deepest)


def id_at(connection: Connection, path: str) -> str | None:
    """Return the ID of the inode at a path, if there is one."""
    names = path_segments(path)
    row = connection.execute(ID_BY_PATH, (names, len(names))).fetchone()
    return None if row is None else str(row[0])


def walk_from(
    connection: Connection, top: tuple[str, str], after_path: str = "", deepest: int | None = None
) -> Iterator[Inode]:
    """
    Like :func:`walk_path`, for a directory whose ID is known.

    :param top: the directory's path and ID. If the path is ``paths.CUT``, the directory may be anywhere.
    """
    start_id = top[1] if top[0] == paths.ELLIPSIS else ROOT_INODE_ID
    reader = DirectoryReader(connection, start_id, after_path, is_unlimited=deepest is None)
    for path, entry in walk(reader.children, reader.named, top, after_path, deepest, reader.read_ahead):
        yield inode_from_row(entry.row, path)


class DirectoryReader:
    """
    A source of directory entries for a walk, with a read-ahead cache of bounded size.

    :param start_id: the ID of the directory that paths are relative to.
    :param is_unlimited: whether the walk descends to any depth.
    """

    def __init__(self, connection: Connection, start_id: str, after_path: str, is_unlimited: bool = False) -> None:
        self._is_unlimited = is_unlimited
        self._connection = connection
        self._start_id = start_id
        self._prefetched: dict[str, list[Entry]] = {}
        self._after_path = after_path
        self._resume_siblings: dict[str, list[Entry]] | None = None

    def children(self, directory_id: str, after_name: str, limit: int) -> Sequence[Entry]:
        """Return up to ``limit`` entries of a directory that sort after ``after_name``, in name order."""
        entries = self._prefetched.pop(directory_id, None) if after_name == "" else None
        if entries is None:
            return self._read(directory_id, after_name, limit)
        if len(entries) == _PREFETCH_ROWS < limit:
            entries += self._read(directory_id, entries[-1].name, limit - _PREFETCH_ROWS)
        return entries

    def _read(self, directory_id: str, after_name: str, limit: int) -> list[Entry]:
        rows = self._connection.execute(CHILDREN, (directory_id, after_name, limit)).fetchall()
        return [Entry(row[2], row[0], row[3], row) for row in rows]

    def read_ahead(self, directory_ids: Iterator[str]) -> None:
        """Prefetch the first entries of several directories, unless the next directory is already cached."""
        first = next(directory_ids)
        if first in self._prefetched:
            return
        if self._is_unlimited:
            directory_ids = self._with_known_descendants(directory_ids)
        others = (directory_id for directory_id in directory_ids if directory_id not in self._prefetched)
        found: dict[str, list[Entry]] = {first: []}
        found |= {directory_id: [] for directory_id in islice(others, _PREFETCH_DIRECTORIES - 1)}
        for row in self._connection.execute(FIRST_CHILDREN, (list(found), _PREFETCH_ROWS)).fetchall():
            found[row[1]].append(Entry(row[2], row[0], row[3], row))
        for entries in found.values():
            entries.sort(key=lambda entry: entry.name)
        # Evict older entries first, because the walk reaches them later.
        self._prefetched = dict(islice((found | self._prefetched).items(), _MAX_CACHED_DIRECTORIES))

    def _with_known_descendants(self, directory_ids: Iterator[str]) -> Iterator[str]:
        """Yield each directory, followed by the descendant directories that prefetched rows have revealed."""
        for directory_id in directory_ids:
            stack = [directory_id]
            while stack:
                yield stack[-1]
                entries = self._prefetched.get(stack.pop(), ())
                stack += [entry.id for entry in reversed(entries) if entry.is_directory]

    def named(self, directory_id: str, names: Sequence[str]) -> Sequence[Entry]:
        """Return the entries with the given names from a directory that is an ancestor of the resume position."""
        if self._resume_siblings is None:
            self._resume_siblings = self._read_resume_siblings()
        return [entry for entry in self._resume_siblings[directory_id] if entry.name in names]

    def _read_resume_siblings(self) -> dict[str, list[Entry]]:
        """
        Return, by directory, the entries that the walk will look up by name in ancestors of its resume position.
        """
        segments = path_segments(self._after_path)
        wanted = ["/".join((*pending_siblings(name), name)) for name in segments]
        found: dict[str, list[Entry]] = defaultdict(list)
        for row in self._connection.execute(RESUME_SIBLINGS, (self._start_id, segments, wanted)).fetchall():
            found[row[1]].append(Entry(row[2], row[0], row[3], row))
        return found


def page(
    connection: Connection, directory: str, after_path: str, max_depth: int | None, limit: int
) -> Sequence[Inode]:
    """Return a page of a directory's descendants. Must be called inside a transaction."""
    deepest = None if max_depth is None else paths.depth(directory) + 1 + max_depth
    return list(islice(walk_path(connection, directory, after_path, deepest), limit))
