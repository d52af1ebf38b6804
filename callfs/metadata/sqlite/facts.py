"""Provides the facts for decisions, inside a transaction of the SQLite store."""

from collections.abc import Sequence

from callfs import paths
from callfs.metadata.decisions.facts import InstanceUsage
from callfs.metadata.records import Row
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import (
    LOCAL_KIND,
    inode_from_row,
    instance_from_row,
    link_from_row,
)
from callfs.metadata.sqlite import queries, statements
from callfs.metadata.sqlite.rows import pack_id, with_inode_id
from callfs.metadata.sqlite.transaction_cache import TransactionCache
from callfs.model import Inode, Instance, Link

COUNT_GARBAGE_ON = "SELECT count(*) FROM garbage WHERE kind = ? AND instance_id = ?"

_MAX_CACHED_DEPTH = 32


class SqliteFacts:
    """The implementation of :class:`callfs.metadata.decisions.facts.Facts` for a transaction and its cache."""

    counts_foreign = True
    may_rewind = False

    def __init__(self, cache: TransactionCache) -> None:
        self._cache = cache
        self._ancestors_by_parent: dict[str, tuple[str, ...]] = {}

    def inode(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""
        inodes = self._cache.inodes
        inode = inodes.by_id(inode_id)
        if inode is None:
            inode = queries.inode_by_id(self._cache.connection, inode_id)
            if inode is not None:
                inodes.put(inode)
        return inode

    def chain(self, path: str) -> Sequence[Inode]:
        """Return the existing inodes along ``path``, root first."""
        wanted = (*self._ancestors(path), path)
        inodes = self._cache.inodes
        try:
            return inodes.chain(wanted)
        except KeyError:
            self._cache.look_up(wanted)
            return inodes.chain(wanted)

    def _ancestors(self, path: str) -> tuple[str, ...]:
        """Return the paths of the ancestors, cached per parent directory."""
        if path == paths.ROOT:
            return ()
        parent_path = paths.parent(path)
        ancestors = self._ancestors_by_parent.get(parent_path)
        if ancestors is None:
            ancestors = tuple(paths.ancestors(path))
            if len(ancestors) <= _MAX_CACHED_DEPTH:  # their total size grows with the square of the depth
                self._ancestors_by_parent[parent_path] = ancestors
        return ancestors

    def lock(self, path: str) -> None:
        """Do nothing, because commands run one at a time."""

    def has_children(self, directory_id: str) -> bool:
        """Return whether the directory has any entries."""
        return bool(self._cache.connection.execute(sql.ANY_CHILD, (pack_id(directory_id),)).fetchall())

    def foreign_entries(self, directory_id: str) -> int:
        """Return the directory's foreign entry count."""
        return self._cache.foreign_entries(directory_id)

    def entries_foreign_to(self, directory_id: str, owner: str) -> int:
        """Return the directory's foreign entry count if ``owner`` owned it."""
        self._cache.flush()
        rows = self._cache.connection.execute(sql.FOREIGN_ENTRIES, (pack_id(directory_id), owner)).fetchall()
        return int(rows[0][0])

    def removed_entries(self, directory_id: str, limit: int) -> Sequence[Inode]:
        """Return the first entries of a directory in a removed tree."""
        rows = self._cache.connection.execute(statements.CHILDREN, (pack_id(directory_id), "", limit)).fetchall()
        return [inode_from_row(row, paths.join(paths.ELLIPSIS, row[2])) for row in rows]

    def records(self, start: str, end: str, limit: int) -> Sequence[Row]:
        """Return the first records of a range."""
        return queries.records(self._cache.connection, start, end, False, limit)

    def any_condemned(self, blob_ids: Sequence[str]) -> bool:
        """Return whether any of the blobs is condemned."""
        return self._cache.non_empty.condemned and any(
            self._cache.connection.execute("SELECT 1 FROM condemned WHERE blob_id = ?", (blob_id,)).fetchall()
            for blob_id in blob_ids
        )

    def link(self, token_hash: bytes) -> Link | None:
        """Return the link with this token hash."""
        return queries.get_link(self._cache.connection, token_hash)

    def links_of(self, inode_id: str) -> Sequence[Link]:
        """Return all links to an inode."""
        rows = self._cache.connection.execute(sql.LINKS_OF_INODE, (pack_id(inode_id),)).fetchall()
        return [link_from_row(with_inode_id(row)) for row in rows]

    def instance(self, instance_id: str) -> Instance | None:
        """Return the node with this ID."""
        rows = self._cache.connection.execute(
            "SELECT id, root_id, api_endpoint, last_seen_at FROM instances WHERE id = ?", (instance_id,)
        ).fetchall()
        return instance_from_row(rows[0]) if rows else None

    def instance_usage(self, instance_id: str) -> InstanceUsage:
        """Return the references that files and queues have to the node."""
        copies = self._cache.connection.execute(statements.COPIES_ON, (instance_id,)).fetchall()
        count = self._cache.connection.execute(COUNT_GARBAGE_ON, (LOCAL_KIND, instance_id)).fetchall()[0][0]
        return InstanceUsage(bool(copies), count)

    def unfinished_import(self) -> str | None:
        """Return the ID of the unfinished import, if there is one."""
        return queries.unfinished_import(self._cache.connection)

    def is_empty(self) -> bool:
        """Return whether the store has only the root."""
        return bool(self._cache.connection.execute(sql.IS_EMPTY).fetchall()[0][0])
