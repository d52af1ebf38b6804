"""The read methods of a metadata store, implemented on top of each store's query functions."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import compress
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, succeed

from callfs.metadata.feed import CHANGES, name_of
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, HISTORY_PATH
from callfs.metadata.interfaces import BlobScan, StoredChain, StoredFile, StoreStatistics
from callfs.metadata.records import Row, prefix_range
from callfs.metadata.search import Found, Search
from callfs.metadata.selections import Selection
from callfs.model import ROOT_INODE_ID, BlobRef, Garbage, Inode, Instance, Link, Principal
from callfs.paths import AFTER_HIDDEN, ELLIPSIS, ROOT
from callfs.permissions import passes_ancestors
from callfs.runtime.deferreds import gather_all


class StoreReads(ABC):
    """
    A base class that implements the read methods of :class:`callfs.metadata.interfaces.IMetadataStore`.

    A subclass provides its queries and defines how to run one. A query is a function whose first argument is the
    data source, such as a connection. Its other arguments are those of the interface method of the same name, with
    ``limit`` last.

    :ivar queries: the module or class that holds the query functions.
    """

    queries: Any
    may_rewind = False

    @abstractmethod
    def _threaded(self, query: Callable[..., Any], *args: Any, limited: bool = True) -> Deferred[Any]:
        """Run a query. If ``limited`` is true, the read timeout applies."""

    def _inline(self, query: Callable[..., Any], *args: Any) -> Deferred[Any]:
        """Run a query that takes microseconds. Stores that can run it on the reactor thread override this."""
        return self._threaded(query, *args)

    def _page[R](self, limit: int, query: Callable[..., Sequence[R]], *args: Any) -> Deferred[Sequence[R]]:
        """Run a query for at most ``limit`` rows. Stores that have a fast path for short pages override this."""
        return self._threaded(query, *args, limit)

    def get(self, path: str, seen_by: Principal | None = None) -> Deferred[Inode | None]:
        """Return the inode at a canonical path if it is visible. A truncated path never matches."""
        if path.startswith(ELLIPSIS):
            return succeed(None)
        if seen_by is None or seen_by.is_admin:
            return self._inline(self.queries.get, path)
        return self._get_visible(path, seen_by)

    def _get_visible(self, path: str, principal: Principal) -> Deferred[Inode | None]:
        """Return the inode, unless the principal cannot access one of its ancestors."""

        def last(chain: Sequence[Inode]) -> Inode | None:
            return chain[-1] if chain[-1].path == path and passes_ancestors(principal, chain) else None

        return self.get_chain(path).addCallback(last)

    def get_with_content(self, path: str, seen_by: Principal | None = None) -> Deferred[StoredFile | None]:
        """Return the inode at a canonical path if it is visible, with its inline content if it has any."""
        is_restricted = seen_by is not None and not seen_by.is_admin
        return self._inline(self.queries.get_with_content, path, seen_by if is_restricted else None)

    def get_content(self, blob_id: str) -> Deferred[bytes | None]:
        """Return a blob's inline data."""
        return self._inline(self.queries.get_content, blob_id)

    def get_by_id(self, inode_id: str) -> Deferred[Inode | None]:
        """Return the inode with this ID."""
        return self._inline(self.queries.get_by_id, inode_id)

    def get_by_blob(self, blob_id: str) -> Deferred[Inode | None]:
        """Return the file that references this blob."""
        return self._inline(self.queries.get_by_blob, blob_id)

    def get_chain(self, path: str) -> Deferred[Sequence[Inode]]:
        """Return the existing inodes along ``path``, root first."""
        return self._inline(self.queries.get_chain, path)

    def get_likely_chain(self, path: str, with_content: bool) -> Deferred[StoredChain]:
        """Return the existing inodes along a path that probably exists. Some stores have a faster query."""
        return self.get_chain(path).addCallback(lambda chain: (chain, None))

    def list_children(
        self, directory_id: str, after_name: str = "", limit: int = 1000
    ) -> Deferred[Sequence[Inode]]:
        """Return a page of a directory's children."""
        if directory_id == ROOT_INODE_ID:
            after_name = max(after_name, AFTER_HIDDEN)
        return self._page(limit, self.queries.list_children, directory_id, after_name)

    def walk(
        self, directory: str, after_path: str = "", max_depth: int | None = None, limit: int = 1000
    ) -> Deferred[Sequence[Inode]]:
        """Return a page of a directory's descendants."""
        return self._page(limit, self.queries.walk, directory, after_hidden(directory, after_path), max_depth)

    def search(self, directory: str, after_path: str, step: Search) -> Deferred[Found]:
        """Return the next descendants of a directory that may match."""
        return self._threaded(self.queries.search, directory, after_hidden(directory, after_path), step)

    def walk_below(self, directory_id: str, after_path: str = "", limit: int = 1000) -> Deferred[Sequence[Inode]]:
        """Return a page of the descendants of a directory at any depth."""
        return self._page(limit, self.queries.walk_below, directory_id, after_path)

    def with_children(self, directory_ids: Sequence[str]) -> Deferred[frozenset[str]]:
        """Return the IDs of those directories that are not empty. Some stores need only one query."""
        pages = Deferred.fromCoroutine(gather_all([self.list_children(each, limit=1) for each in directory_ids]))
        return pages.addCallback(lambda found: frozenset(compress(directory_ids, found)))

    def with_foreign_entries(self, directory_ids: Sequence[str]) -> Deferred[frozenset[str]]:
        """Return the IDs of those directories that have a descendant with another owner."""
        return self._threaded(self.queries.with_foreign_entries, directory_ids)

    def select(self, selection: Selection, owner: str | None, limit: int) -> Deferred[Sequence[Inode] | None]:
        """Return the inodes of a selection, if they are few and have an index."""
        return self._threaded(self.queries.select, selection, owner, limit)

    def records(self, start: str, end: str, limit: int = 1000, reverse: bool = False) -> Deferred[Sequence[Row]]:
        """Return a page of the record table."""
        return self._page(limit, self.queries.records, start, end, reverse)

    def record_pages(self, ranges: Sequence[tuple[str, str]], limit: int) -> Deferred[Sequence[Sequence[Row]]]:
        """Return the first page of each range. Some stores need only one query."""
        return Deferred.fromCoroutine(gather_all([self.records(start, end, limit) for start, end in ranges]))

    def recent_changes(self, position: int, limit: int) -> Deferred[tuple[Sequence[Row], Sequence[bytes]]]:
        """Return the end of the feed. In most stores, a change gets its position as it commits."""
        start, end = prefix_range(CHANGES.prefix)
        return self.records(start + name_of(position), end, limit).addCallback(lambda rows: (rows, ()))

    def record_groups(self, prefix: str) -> Deferred[Sequence[str]]:
        """Return the groups of the keys that start with ``prefix``."""
        if "/" not in prefix:
            return fail(ValueError(f"the prefix {prefix!r} must contain a slash"))
        return self._threaded(self.queries.record_groups, *prefix_range(prefix))

    def count_records(self, start: str, end: str) -> Deferred[int]:
        """Return the number of records in a range. The read timeout does not apply."""
        return self._threaded(self.queries.count_records, start, end, limited=False)

    def get_link(self, token_hash: bytes) -> Deferred[Link | None]:
        """Return the link with this token hash."""
        return self._inline(self.queries.get_link, token_hash)

    def links_to(self, inode_ids: Sequence[str]) -> Deferred[Sequence[Link]]:
        """Return all links to these inodes."""
        return self._threaded(self.queries.links_to, inode_ids)

    def list_links(
        self, created_by: str, after: tuple[int, bytes] = (0, b""), limit: int = 1000
    ) -> Deferred[Sequence[Link]]:
        """Return a page of a user's links."""
        return self._page(limit, self.queries.list_links, created_by, after)

    def garbage(
        self, now: int, placement_kind: str, instance_id: str | None, limit: int = 1000
    ) -> Deferred[Sequence[Garbage]]:
        """Return a page of the garbage queue."""
        return self._page(limit, self.queries.garbage, now, placement_kind, instance_id)

    def named_blobs(self, blob_ids: Sequence[str], with_garbage: bool = True) -> Deferred[frozenset[str]]:
        """See :meth:`IMetadataStore.named_blobs`."""
        return self._threaded(self.queries.named_blobs, blob_ids, with_garbage)

    def condemned_blobs(self, before_at: int, after_id: str = "", limit: int = 1000) -> Deferred[Sequence[str]]:
        """Return a page of the condemned blobs."""
        return self._page(limit, self.queries.condemned_blobs, before_at, after_id)

    def list_blobs(
        self, after_id: str = "", limit: int = 1000, instance_id: str | None = None
    ) -> Deferred[Sequence[tuple[BlobRef, str]]]:
        """Return a page of all referenced blobs, or of those on one node."""
        return self._page(limit, self.queries.list_blobs, after_id, instance_id)

    def scan_blobs(self, after_id: str, limit: int) -> Deferred[BlobScan]:
        """Return a page of all referenced blobs. Some stores verify inline content themselves."""

        def scan(page: Sequence[tuple[BlobRef, str]]) -> BlobScan:
            return BlobScan([blob for blob, _ in page], len(page), page[-1][0].id if page else after_id)

        return self.list_blobs(after_id, limit).addCallback(scan)

    def instances(self) -> Deferred[Sequence[Instance]]:
        """Return all nodes that have ever registered."""
        return self._inline(self.queries.instances)

    def has_garbage(self) -> Deferred[bool]:
        """Return whether the garbage queue has any entry."""
        return self._threaded(self.queries.has_garbage)

    def count_garbage(self) -> Deferred[int]:
        """Return the length of the garbage queue."""
        return self._threaded(self.queries.count_garbage)

    def statistics(self) -> Deferred[StoreStatistics]:
        """Return store-wide counts. The read timeout does not apply."""
        return Deferred.fromCoroutine(self._statistics())

    async def _statistics(self) -> StoreStatistics:
        hidden = 0 if await self.get(HISTORY_PATH) is None else len(HIDDEN_DIRECTORIES)
        counts: StoreStatistics = await self._threaded(self.queries.statistics, limited=False)
        return replace(counts, directories=counts.directories - hidden)

    def verify(self) -> Deferred[Sequence[str]]:
        """Check the whole store. The read timeout does not apply."""
        return self._threaded(self.queries.verify, limited=False)


def after_hidden(directory: str, after_path: str) -> str:
    """Return where a walk starts so that it omits the root's hidden directories."""
    if directory != ROOT:
        return after_path
    return max(after_path if after_path.startswith(ROOT) else "", ROOT + AFTER_HIDDEN)
