"""Supplies the facts for a decision from the PostgreSQL store, inside the command's transaction."""

from collections.abc import Sequence

from callfs import paths
from callfs.metadata.decisions.facts import InstanceUsage
from callfs.metadata.postgres import feed, lookup, queries, tree
from callfs.metadata.postgres.connection import Connection, Row, adapt_sql
from callfs.metadata.postgres.export import LOCKED_IMPORT
from callfs.metadata.records import key_range
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import (
    LOCAL_KIND,
    inode_from_row,
    instance_from_row,
    link_from_row,
)
from callfs.model import Inode, Instance, Link

ANY_CHILD = adapt_sql(sql.ANY_CHILD)
FOREIGN_ENTRIES = adapt_sql(sql.FOREIGN_ENTRIES)
ANY_CONDEMNED = "SELECT 1 FROM callfs_fs_condemned WHERE blob_id = ANY(%s) LIMIT 1"
CHAIN_AND_CONDEMNED = lookup.CHAIN.replace(
    ", i.number FROM way", ", EXISTS (SELECT 1 FROM callfs_fs_condemned WHERE blob_id = ANY(%s)) FROM way", 1
)
# With ORDER BY, stale statistics can make the planner scan all links in hash order.
LOCKED_LINKS_OF = adapt_sql(sql.LINKS_OF_INODE.replace("ORDER BY token_hash", "FOR UPDATE"))
LOCKED_LINK = f"{queries.LINK} FOR UPDATE"
COPIES_ON = "SELECT 1 FROM callfs_fs_blobs WHERE instance_id = %s LIMIT 1"
LOCKED_GARBAGE_ON = """SELECT count(*) FROM
    (SELECT id FROM callfs_fs_garbage WHERE kind = %s AND instance_id = %s ORDER BY id FOR UPDATE) g"""


class PostgresFacts:
    """
    The facts for one decision, queried inside its transaction.

    :param path_pair: two paths that the decision will look up. One statement fetches both, so they are consistent.
    :param blob_ids: blobs that the decision will check for condemnation after a path lookup. One statement does the
        lookup and the check.
    :ivar counts: the foreign entry counts of the inodes that were looked up by path, by ID.
    """

    counts_foreign = True
    may_rewind = True

    def __init__(
        self, connection: Connection, path_pair: tuple[str, str] | None = None, blob_ids: Sequence[str] = ()
    ) -> None:
        self.counts: dict[str, int] = {}
        self.needed_locks: list[str] = []
        self._connection = connection
        self._path_pair = path_pair
        self._blob_ids = list(blob_ids)
        self._chains: dict[str, Sequence[Inode]] = {}
        self._any_condemned: bool | None = None
        self._expected: list[tuple[str, str]] = []
        self._records: dict[tuple[str, str], Sequence[tuple[str, bytes]]] = {}

    def expect_records(self, keys: Sequence[str]) -> None:
        """Name the records that the decision will read, so that its first read fetches all of them."""
        self._expected = [key_range(key) for key in keys]

    def inode(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""
        return lookup.get_by_id(self._connection, inode_id)

    def chain(self, path: str) -> Sequence[Inode]:
        """Return the inodes that exist for ``path`` and its ancestors."""
        if path not in self._chains:
            if self._path_pair is None or path not in self._path_pair:
                self._look_up(path)
            else:
                self._look_up_both(*self._path_pair)
        return self._chains[path]

    def _look_up(self, path: str) -> None:
        names = lookup.path_segments(path)
        if self._blob_ids:
            rows = self._connection.execute(CHAIN_AND_CONDEMNED, (names, self._blob_ids)).fetchall()
            self._any_condemned = rows[0][-1]
        else:
            rows = self._connection.execute(lookup.CHAIN, (names,)).fetchall()
        self._cache_chain(path, rows)

    def _look_up_both(self, *both: str) -> None:
        rows = self._connection.execute(lookup.CHAINS, tuple(map(lookup.path_segments, both))).fetchall()
        for number, path in enumerate(both):
            self._cache_chain(path, [row for row in rows if row[-1] == number])

    def _cache_chain(self, path: str, rows: Sequence[Row]) -> None:
        # The decision may already have used an earlier count of a common ancestor.
        self.counts = {row[0]: row[-2] for row in rows} | self.counts
        self._chains[path] = lookup.chain_from_rows(rows)

    def lock(self, path: str) -> None:
        """Record a path that the transaction must have locked."""
        self.needed_locks.append(path)

    def has_children(self, directory_id: str) -> bool:
        """Return whether the directory has any entries."""
        return self._connection.execute(ANY_CHILD, (directory_id,)).fetchone() is not None

    def foreign_entries(self, directory_id: str) -> int:
        """Return the number of foreign entries in the directory."""
        return self.counts[directory_id]

    def entries_foreign_to(self, directory_id: str, owner: str) -> int:
        """Return the number of entries that would be foreign if ``owner`` owned the directory."""
        return int(self._connection.execute(FOREIGN_ENTRIES, (directory_id, owner)).fetchall()[0][0])

    def removed_entries(self, directory_id: str, limit: int) -> Sequence[Inode]:
        """Return the first entries of a directory in a removed tree."""
        rows = self._connection.execute(tree.CHILDREN, (directory_id, "", limit)).fetchall()
        return [inode_from_row(row, paths.join(paths.ELLIPSIS, row[2])) for row in rows]

    def records(self, start: str, end: str, limit: int) -> Sequence[tuple[str, bytes]]:
        """Return the first records of a range. Only the command's own locks keep the range from changing."""
        if len(self._expected) > 1 and not self._records:
            pages = feed.record_pages(self._connection, self._expected, 1)
            self._records = dict(zip(self._expected, pages, strict=True))
        if (start, end) in self._records:
            return self._records[start, end]
        return self._connection.execute(feed.RECORDS, (start, end, limit), binary=True).fetchall()

    def any_condemned(self, blob_ids: Sequence[str]) -> bool:
        """Return whether any of the blobs is condemned. The lock on the root prevents new condemnations."""
        if self._any_condemned is not None and list(blob_ids) == self._blob_ids:
            return self._any_condemned
        return self._connection.execute(ANY_CONDEMNED, (list(blob_ids),)).fetchone() is not None

    def link(self, token_hash: bytes) -> Link | None:
        """Return the link with this token hash, and lock it until this transaction ends."""
        row = self._connection.execute(LOCKED_LINK, (token_hash,)).fetchone()
        return None if row is None else link_from_row(row)

    def links_of(self, inode_id: str) -> Sequence[Link]:
        """Return all links to an inode, and lock them until this transaction ends."""
        rows = self._connection.execute(LOCKED_LINKS_OF, (inode_id,)).fetchall()
        return sorted(map(link_from_row, rows), key=lambda link: link.token_hash)

    def instance(self, instance_id: str) -> Instance | None:
        """Return the node with this ID."""
        row = self._connection.execute(
            "SELECT id, root_id, api_endpoint, last_seen_at FROM callfs_fs_instances WHERE id = %s", (instance_id,)
        ).fetchone()
        return None if row is None else instance_from_row(row)

    def instance_usage(self, instance_id: str) -> InstanceUsage:
        """Return what is stored on or queued for the node. Its garbage is locked until this transaction ends."""
        copies = self._connection.execute(COPIES_ON, (instance_id,)).fetchone()
        garbage = self._connection.execute(LOCKED_GARBAGE_ON, (LOCAL_KIND, instance_id)).fetchall()
        return InstanceUsage(copies is not None, garbage[0][0])

    def unfinished_import(self) -> str | None:
        """Return the ID of the unfinished import. No import can begin or end until this transaction ends."""
        (import_id,) = self._connection.execute(LOCKED_IMPORT).fetchall()[0]
        return None if import_id is None else str(import_id)

    def is_empty(self) -> bool:
        """Return whether the store contains only the root."""
        return bool(self._connection.execute(adapt_sql(sql.IS_EMPTY)).fetchall()[0][0])
