"""
The read queries of the SQLite store. Each takes a connection and sees one consistent view.

Every statement is run to completion (``fetchall``). An unfinished statement would hold a snapshot open and prevent
the write-ahead log from being reset. Only an export holds a snapshot for long.
"""

import hashlib
import json
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import lru_cache
from itertools import islice
from typing import Any

import msgspec

from callfs import paths
from callfs.metadata.export_format import InodeRecord, Record, batch_records, inline_data_blob_ids, with_contents
from callfs.metadata.interfaces import (
    ANY_CREATOR,
    BlobScan,
    StoredChain,
    StoredFile,
    StoreStatistics,
)
from callfs.metadata.records import Row
from callfs.metadata.search import Found, Search
from callfs.metadata.selections import Selection
from callfs.metadata.sql import pages as sql_export
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.indexes import index_of
from callfs.metadata.sql.rows import (
    garbage_from_row,
    inode_from_row,
    instance_from_row,
    link_from_row,
    placement,
    unpack_id,
)
from callfs.metadata.sql.search import search as search_tree
from callfs.metadata.sql.walk import Entry, walk_all
from callfs.metadata.sql.walk import walk as walk_tree
from callfs.metadata.sqlite import statements
from callfs.metadata.sqlite.indexes import has_index
from callfs.metadata.sqlite.rows import REMOVED, ROOT, pack_id, with_inode_id
from callfs.metadata.sqlite.search import SearchSource
from callfs.metadata.sqlite.statements import MAX_JOINED_SEGMENTS
from callfs.model import BlobRef, Garbage, Inode, Instance, Link, Principal
from callfs.permissions import OTHERS_MAY_READ

LINK = sql.LINK
GARBAGE = """SELECT id, blob_id, size, sha256, kind, instance_id, not_before_at FROM garbage
    WHERE kind = ? AND instance_id IS ? AND not_before_at <= ? ORDER BY not_before_at, id LIMIT ?"""
NAMED_BLOBS = statements.NAMED_BLOBS
CONDEMNED = sql.CONDEMNED


def _by_depth(query: Callable[[int], str]) -> dict[tuple[int, bool], str]:
    """Return the statements of a lookup, by the number of segments and by whether they select inline content."""
    return {
        (count, with_content): statements.including_content(query(count)) if with_content else query(count)
        for count in range(1, MAX_JOINED_SEGMENTS + 1)
        for with_content in (False, True)
    }


_VISIBLE = _by_depth(statements.visible_by_names)
_BY_NAMES = _by_depth(statements.by_names)
_WITH_ANCESTORS = _by_depth(statements.with_ancestors)
_NAMED_CHILDREN_WITH_CONTENT = statements.including_content(statements.NAMED_CHILDREN)
_INODE_COLUMN_COUNT = 20


def _rows_at(
    connection: sqlite3.Connection, path: str, user: str | None = None, with_content: bool = False
) -> list[Any]:
    """
    Return the row at ``path``, if any, resolving up to :data:`MAX_JOINED_SEGMENTS` segments per statement.

    :param user: if set, return the row only if this user can access every ancestor. The root is always accessible.
    :param with_content: whether the last column of a file's row is its inline content.
    """
    if path == paths.ROOT:
        return connection.execute(statements.BY_ID, (ROOT,)).fetchall()
    parent_id, names = ROOT, path.split("/")[1:]
    if len(names) <= MAX_JOINED_SEGMENTS:
        return _rows_below(connection, parent_id, names, user, with_content)
    with nullcontext() if connection.in_transaction else snapshot(connection):
        while len(names) > MAX_JOINED_SEGMENTS:
            rows = _rows_below(connection, parent_id, names[:MAX_JOINED_SEGMENTS], user, False)
            if not rows or (user is not None and not _is_accessible(rows[0], user)):
                return []
            parent_id, names = rows[0][0], names[MAX_JOINED_SEGMENTS:]
        return _rows_below(connection, parent_id, names, user, with_content)


def _rows_below(
    connection: sqlite3.Connection, parent_id: bytes | str, names: list[str], user: str | None, with_content: bool
) -> list[Any]:
    if user is None or len(names) == 1:
        return connection.execute(_BY_NAMES[len(names), with_content], (parent_id, *names)).fetchall()
    return connection.execute(_VISIBLE[len(names), with_content], (parent_id, *names, user)).fetchall()


def _is_accessible(row: Sequence[Any], user: str) -> bool:
    return bool(row[4] & OTHERS_MAY_READ) or row[5] == user


def get(connection: sqlite3.Connection, path: str, user: str | None = None) -> Inode | None:
    """Return the inode at ``path``. See :func:`_rows_at` for ``user``."""
    rows = _rows_at(connection, path, user)
    return inode_from_row(rows[0], path) if rows else None


def get_visible(connection: sqlite3.Connection, path: str, principal: Principal) -> Inode | None:
    """Return the inode at ``path``, unless the principal cannot access an ancestor other than the root."""
    return get(connection, path, principal.user)


def get_with_content(connection: sqlite3.Connection, path: str, principal: Principal | None) -> StoredFile | None:
    """Return the inode at ``path`` with its inline content, checking visibility if a principal is given."""
    for row in _rows_at(connection, path, None if principal is None else principal.user, True):
        inode = inode_from_row(row, path)
        return StoredFile(inode, None if inode.blob is None else row[-1])
    return None


def get_content(connection: sqlite3.Connection, blob_id: str) -> bytes | None:
    """Return a blob's inline data."""
    rows = connection.execute(statements.CONTENT, (blob_id,)).fetchall()
    return rows[0][0] if rows else None


def get_by_id(connection: sqlite3.Connection, inode_id: str) -> Inode | None:
    """Return the inode with this ID."""
    with snapshot(connection):
        return inode_by_id(connection, inode_id)


def inode_by_id(connection: sqlite3.Connection, inode_id: str) -> Inode | None:
    """Return the inode with this ID, or ``None`` if it is missing or in a removed tree. Requires a transaction."""
    rows = connection.execute(statements.BY_ID, (pack_id(inode_id),)).fetchall()
    path = PathResolver(connection).path_of(rows[0][0]) if rows else None
    return None if path is None else inode_from_row(rows[0], path)


class PathResolver:
    """
    A resolver that finds an inode's path by following its parents up to the root.

    :param connection: a connection with an open transaction. Directory lookups are cached.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._parents: dict[bytes | str, tuple[bytes | str, str]] = {}

    def path_of(self, stored_id: bytes | str) -> str | None:
        """Return an inode's path, truncated if it is very deep, or ``None`` if the inode is in a removed tree."""
        names: list[str] = []
        while stored_id not in (ROOT, REMOVED) and len(names) < paths.MAX_ANCESTOR_DEPTH:
            stored_id, name = self._parents.get(stored_id) or self._look_up(stored_id)
            names.append(name)
        return None if stored_id == REMOVED else paths.from_names(names[::-1], stored_id == ROOT)

    def _look_up(self, stored_id: bytes | str) -> tuple[bytes | str, str]:
        if len(self._parents) == _MAX_CACHED_PARENTS:
            self._parents.clear()
        parent_id, name = self._connection.execute(statements.PARENT, (stored_id,)).fetchall()[0]
        self._parents[stored_id] = parent_id, name
        return parent_id, name


_MAX_CACHED_PARENTS = 100_000


def get_chain(connection: sqlite3.Connection, path: str) -> Sequence[Inode]:
    """Return the existing inodes along ``path``, root first."""
    with snapshot(connection):
        rows = connection.execute(statements.BY_ID, (ROOT,)).fetchall()
        chain = [inode_from_row(rows[0], paths.ROOT)]
        names = path.split("/")[1:] if path != paths.ROOT else []
        while len(part := names[len(chain) - 1 : len(chain) - 1 + MAX_JOINED_SEGMENTS]) == MAX_JOINED_SEGMENTS:
            found = connection.execute(_WITH_ANCESTORS[len(part), False], (rows[0][0], *part)).fetchall()
            if not found:
                break
            rows, last = found, paths.join(chain[-1].path, "/".join(part))
            chain += _cached_directories(rows[0][_INODE_COLUMN_COUNT:], paths.parent(last))[1:]
            chain.append(inode_from_row(rows[0], last))
        for name in part:
            rows = connection.execute(statements.BY_NAME, (rows[0][0], name)).fetchall()
            if not rows:
                break
            chain.append(inode_from_row(rows[0], paths.join(chain[-1].path, name)))
        return chain


def get_likely_chain(connection: sqlite3.Connection, path: str, with_content: bool) -> StoredChain:
    """Like :func:`get_chain`, but with one statement if the path exists, and with one more if it does not."""
    return _existing_chain(connection, path, with_content) or (get_chain(connection, path), None)


def _existing_chain(connection: sqlite3.Connection, path: str, with_content: bool) -> StoredChain | None:
    """Return the inodes along a path if it exists, and if one statement can resolve it."""
    names = path.split("/")[1:]
    if path != paths.ROOT and len(names) <= MAX_JOINED_SEGMENTS:
        for row in connection.execute(_WITH_ANCESTORS[len(names), with_content], (ROOT, *names)).fetchall():
            columns = row[_INODE_COLUMN_COUNT : -1 if with_content else None]
            ancestors = _cached_directories(columns, paths.parent(path))
            return (*ancestors, inode_from_row(row, path)), row[-1] if with_content else None
    return None


def existing_chains(connection: sqlite3.Connection, wanted: Sequence[str]) -> dict[str, StoredChain]:
    """
    Return the inodes along each path that exists, with the inline content. Very deep paths are left out.

    All further entries of one directory share a statement, which more than halves the cost of each.
    """
    if len(wanted) == 1:
        chain = _existing_chain(connection, wanted[0], True)
        return {} if chain is None else {wanted[0]: chain}
    names_by_directory: dict[str, list[str]] = {}
    for path in wanted:
        directory, _, name = path.rpartition("/")
        names_by_directory.setdefault(directory, []).append(name)
    found: dict[str, StoredChain] = {}
    with snapshot(connection):
        for directory, names in names_by_directory.items():
            first = None
            while names and first is None:
                first = _existing_chain(connection, f"{directory}/{names.pop()}", True)
            if first is None:
                continue
            *ancestors, inode = first[0]
            found[inode.path] = first
            if names:
                parameters = pack_id(inode.parent_id), msgspec.json.encode(names).decode()
                for row in connection.execute(_NAMED_CHILDREN_WITH_CONTENT, parameters).fetchall():
                    path = f"{directory}/{row[2]}"
                    found[path] = (*ancestors, inode_from_row(row, path)), row[-1]
    return found


@lru_cache(256)
def _cached_directories(columns: tuple[Any, ...], path: str) -> tuple[Inode, ...]:
    """Decode the last directories of the chain to ``path``. See :func:`statements.with_ancestors`."""
    count, directories = len(statements.DIRECTORY_COLUMNS), []
    for start in reversed(range(0, len(columns), count)):
        inode_id, parent_id, *attributes, headers = columns[start : start + count]
        directories.append(inode_from_row((inode_id, parent_id, "", True, *attributes, *[None] * 8, headers), path))
        path = paths.parent(path)
    return tuple(reversed(directories))


def list_children(
    connection: sqlite3.Connection, directory_id: str, after_name: str, limit: int
) -> Sequence[Inode]:
    """Return a page of a directory's children. The root is its own parent, but its empty name excludes it."""
    stored_id = pack_id(directory_id)
    with snapshot(connection):
        rows = connection.execute(statements.CHILDREN, (stored_id, after_name, limit)).fetchall()
        directory_path = PathResolver(connection).path_of(stored_id) if rows else None
    if directory_path is None or not paths.is_addressable(directory_path):
        return []
    return [inode_from_row(row, paths.join(directory_path, row[2])) for row in rows]


def walk(
    connection: sqlite3.Connection, directory: str, after_path: str, max_depth: int | None, limit: int
) -> Sequence[Inode]:
    """Return a page of a directory's descendants."""
    absolute_depth = None if max_depth is None else paths.depth(directory) + 1 + max_depth
    with snapshot(connection):
        top = _rows_at(connection, directory)
        return (
            list(islice(_walk_inodes(connection, directory, top[0][0], after_path, absolute_depth), limit))
            if top
            else []
        )


def search(connection: sqlite3.Connection, directory: str, after_path: str, step: Search) -> Found:
    """Return the next descendants of a directory that may match."""
    with snapshot(connection):
        for row in _rows_at(connection, directory):
            return search_tree(
                SearchSource(connection, step.user), (directory, unpack_id(row[0])), after_path, step
            )
    return Found((), 0, True)


def walk_below(connection: sqlite3.Connection, directory_id: str, after_path: str, limit: int) -> Sequence[Inode]:
    """Return a page of the descendants of the directory with this ID."""
    with snapshot(connection):
        return list(islice(_walk_inodes(connection, paths.ELLIPSIS, pack_id(directory_id), after_path), limit))


def _walk_inodes(
    connection: sqlite3.Connection,
    directory: str,
    stored_id: bytes | str,
    after_path: str = "",
    absolute_depth: int | None = None,
) -> Iterator[Inode]:
    """Yield a directory's descendants in path order. Requires a transaction."""

    def children(directory_id: Any, after_name: str, limit: int) -> Sequence[Entry]:
        return _entries(connection.execute(statements.CHILDREN, (directory_id, after_name, limit)))

    def named(directory_id: Any, names: Sequence[str]) -> Sequence[Entry]:
        return _entries(connection.execute(statements.NAMED_CHILDREN, (directory_id, json.dumps(names))))

    for path, entry in walk_tree(children, named, (directory, stored_id), after_path, absolute_depth):
        yield inode_from_row(entry.row, path)


def _entries(cursor: sqlite3.Cursor) -> list[Entry]:
    return [Entry(row[2], row[0], bool(row[3]), row) for row in cursor.fetchall()]


def records(connection: sqlite3.Connection, start: str, end: str, reverse: bool, limit: int) -> Sequence[Row]:
    """Return a page of the record table."""
    return connection.execute(sql.LAST_RECORDS if reverse else sql.RECORDS, (start, end, limit)).fetchall()


def record_groups(connection: sqlite3.Connection, start: str, end: str) -> Sequence[str]:
    """Return the groups of the keys in a range, with one index lookup for each."""
    rows = connection.execute(statements.RECORD_GROUPS, {"start": start, "end": end}).fetchall()
    return [row[0] for row in rows]


def count_records(connection: sqlite3.Connection, start: str, end: str) -> int:
    """Return the number of records in a range."""
    return int(connection.execute(sql.COUNT_RECORDS, (start, end)).fetchall()[0][0])


def get_link(connection: sqlite3.Connection, token_hash: bytes) -> Link | None:
    """Return the link with this token hash."""
    rows = connection.execute(LINK, (token_hash,)).fetchall()
    return link_from_row(with_inode_id(rows[0])) if rows else None


def links_to(connection: sqlite3.Connection, inode_ids: Sequence[str]) -> Sequence[Link]:
    """Return all links to these inodes."""
    pages = (connection.execute(sql.LINKS_OF_INODE, (pack_id(each),)).fetchall() for each in inode_ids)
    return [link_from_row(with_inode_id(row)) for rows in pages for row in rows]


def list_links(
    connection: sqlite3.Connection, created_by: str, after: tuple[int, bytes], limit: int
) -> Sequence[Link]:
    """Return a page of a user's links."""
    if created_by == ANY_CREATOR:
        rows = connection.execute(sql.ALL_LINKS, (*after, limit)).fetchall()
    else:
        rows = connection.execute(sql.LINKS_OF, (created_by, *after, limit)).fetchall()
    return [link_from_row(with_inode_id(row)) for row in rows]


def garbage(
    connection: sqlite3.Connection, now: int, kind: str, instance_id: str | None, limit: int
) -> Sequence[Garbage]:
    """Return a page of the garbage queue."""
    rows = connection.execute(GARBAGE, (kind, instance_id, now, limit)).fetchall()
    return [garbage_from_row(row) for row in rows]


def select(
    connection: sqlite3.Connection, selection: Selection, owner: str | None, limit: int
) -> Sequence[Inode] | None:
    """Return the inodes of a selection, if they are few and have an index."""
    with snapshot(connection):
        if not has_index(connection, index_of(selection)):
            return None
        parameters = (limit + 1,) if owner is None else (owner, limit + 1)
        rows = connection.execute(statements.selected(selection, owner is not None), parameters).fetchall()
        if len(rows) > limit:
            return None
        resolver = PathResolver(connection)
        return [inode_from_row(row, path) for row in rows if (path := resolver.path_of(row[0])) is not None]


def with_foreign_entries(connection: sqlite3.Connection, directory_ids: Sequence[str]) -> frozenset[str]:
    """Return the IDs of those directories that have foreign entries."""
    return frozenset(
        each
        for each in directory_ids
        if any(count for (count,) in connection.execute(statements.GET_FOREIGN_COUNT, (pack_id(each),)).fetchall())
    )


def named_blobs(
    connection: sqlite3.Connection, blob_ids: Sequence[str], with_garbage: bool = True
) -> frozenset[str]:
    """See :meth:`IMetadataStore.named_blobs`."""
    rows = connection.execute(NAMED_BLOBS, (json.dumps(list(blob_ids)), with_garbage)).fetchall()
    return frozenset(row[0] for row in rows)


def condemned_blobs(connection: sqlite3.Connection, before_at: int, after_id: str, limit: int) -> Sequence[str]:
    """Return a page of the condemned blobs."""
    return [row[0] for row in connection.execute(CONDEMNED, (after_id, before_at, limit)).fetchall()]


def list_blobs(
    connection: sqlite3.Connection, after_id: str, instance_id: str | None, limit: int
) -> Sequence[tuple[BlobRef, str]]:
    """Return a page of referenced blobs with their paths, sorted by ID; see :meth:`IMetadataStore.list_blobs`."""
    with snapshot(connection):
        if instance_id is None:
            rows = connection.execute(statements.BLOBS, (after_id, limit)).fetchall()
        else:
            rows = connection.execute(statements.BLOBS_ON, (instance_id, after_id, limit)).fetchall()
        resolver = PathResolver(connection)
        return [
            (
                BlobRef(row[0], row[1], row[2], placement(row[3], row[4])),
                paths.shortened(resolver.path_of(row[5]) or ""),
            )
            for row in rows
        ]


def scan_blobs(connection: sqlite3.Connection, after_id: str, limit: int) -> BlobScan:
    """See :meth:`IMetadataStore.scan_blobs`."""
    remaining, count, last_id = [], 0, after_id
    with snapshot(connection):
        places = {row[2]: placement(row[0], row[1]) for row in connection.execute(statements.BLOB_PLACES)}
        # The rows are fetched one by one, because a page can have much content.
        with closing(connection.execute(statements.BLOBS_WITH_CONTENT, (after_id, limit))) as rows:
            for last_id, sha256, content, size, place in rows:
                count += 1
                if (content is None or hashlib.sha256(content).digest() != sha256) and place in places:
                    remaining.append(BlobRef(last_id, size, sha256, places[place]))
    return BlobScan(remaining, count, last_id)


def get_by_blob(connection: sqlite3.Connection, blob_id: str) -> Inode | None:
    """Return the file that references this blob."""
    with snapshot(connection):
        rows = connection.execute(statements.INODE_OF_BLOB, (blob_id,)).fetchall()
        return inode_by_id(connection, unpack_id(rows[0][0])) if rows else None


def instances(connection: sqlite3.Connection) -> Sequence[Instance]:
    """Return all nodes that have ever registered."""
    return [instance_from_row(row) for row in connection.execute(sql.INSTANCES).fetchall()]


def has_garbage(connection: sqlite3.Connection) -> bool:
    """Return whether the garbage queue has any entry."""
    return bool(connection.execute(sql.HAS_GARBAGE).fetchall()[0][0])


def count_garbage(connection: sqlite3.Connection) -> int:
    """Return the length of the garbage queue."""
    return int(connection.execute(sql.COUNT_GARBAGE).fetchall()[0][0])


def statistics(connection: sqlite3.Connection) -> StoreStatistics:
    """Return store-wide counts. The root counts as a directory, but the directory of removed trees does not."""
    with snapshot(connection):
        files, directories = connection.execute(sql.COUNT_INODES).fetchall()[0]
        size = connection.execute(sql.SUM_OF_SIZES).fetchall()[0][0]
        links = connection.execute(sql.COUNT_LINKS).fetchall()[0][0]
        waiting = count_garbage(connection)
    return StoreStatistics(files, directories - 1, size, links, waiting)


def is_empty(connection: sqlite3.Connection) -> bool:
    """Return whether the root has no children."""
    return not connection.execute(sql.ANY_CHILD, (ROOT,)).fetchall()


def unfinished_import(connection: sqlite3.Connection) -> str | None:
    """Return the ID of the unfinished import, if there is one."""
    import_id = connection.execute(sql.UNFINISHED_IMPORT).fetchall()[0][0]
    return None if import_id is None else str(import_id)


def export(connection: sqlite3.Connection, consume: Callable[[Sequence[Record]], None]) -> None:
    """Export all records. The write-ahead log grows meanwhile, because new commits cannot be checkpointed."""
    with snapshot(connection):
        root = connection.execute(statements.BY_ID, (ROOT,)).fetchall()[0]
        consume([InodeRecord(inode=inode_from_row(root, paths.ROOT))])
        inodes = walk_all(lambda path, inode_id: _walk_inodes(connection, path, pack_id(inode_id)))
        for page in batch_records(InodeRecord(inode=inode) for inode in inodes):
            contents = connection.execute(statements.CONTENTS, (json.dumps(inline_data_blob_ids(page)),))
            consume(with_contents(page, dict(contents.fetchall())))
        with closing(sql_export.queue_pages(lambda query: _pages(connection, query))) as pages:
            for records in pages:
                consume(records)


def _pages(connection: sqlite3.Connection, query: str) -> Iterator[Sequence[Sequence[Any]]]:
    with closing(connection.execute(f"{statements.WITHOUT_REMOVED} {query}")) as cursor:
        while rows := cursor.fetchmany(sql_export.PAGE_ROWS):
            yield rows


@contextmanager
def snapshot(connection: sqlite3.Connection) -> Iterator[None]:
    """Run several statements in one read transaction."""
    connection.execute("BEGIN")
    try:
        yield
    finally:
        connection.execute("ROLLBACK")


_MAX_FINDINGS = 1000


def verify(connection: sqlite3.Connection) -> Sequence[str]:
    """
    Check the database's integrity and all invariants. This is slow on large stores.

    :return: one sentence per problem, or an empty sequence.
    """
    return file_damage(connection) or [
        finding for invariant in statements.invariants() for finding in violations(connection, *invariant)
    ]


def file_damage(connection: sqlite3.Connection) -> Sequence[str]:
    """Return the findings of SQLite's own integrity check."""
    damage = [row[0] for row in connection.execute(f"PRAGMA integrity_check({_MAX_FINDINGS})").fetchall()]
    return [] if damage == ["ok"] else [f"the database file: {finding}" for finding in damage]


def violations(connection: sqlite3.Connection, template: str, query: str) -> Sequence[str]:
    """Return the violations of one of :func:`statements.invariants`."""
    return [template.format(row[0]) for row in connection.execute(f"{query} LIMIT {_MAX_FINDINGS}").fetchall()]
