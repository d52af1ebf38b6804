"""The metadata store interface."""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

import msgspec
from twisted.internet.defer import Deferred
from zope.interface import Attribute, Interface

from callfs.errors import StartupError
from callfs.metadata.commands import Command
from callfs.metadata.export_format import Record
from callfs.metadata.records import Row
from callfs.metadata.search import Found, Search
from callfs.metadata.selections import Selection
from callfs.model import BlobRef, Garbage, Inode, Instance, Link, Principal

ANY_CREATOR = ""
"""Selects the links of all users in :meth:`IMetadataStore.list_links`."""


class StoreStatistics(msgspec.Struct, frozen=True):
    """
    Store-wide counts.

    :param garbage: the number of entries in the garbage queue.
    """

    files: int
    directories: int
    bytes: int
    links: int
    garbage: int


class StoredFile(msgspec.Struct, frozen=True):
    """
    An inode with its inline content.

    :param content: the complete content, or ``None`` if it is stored elsewhere.
    """

    inode: Inode
    content: bytes | None = None


StoredChain = tuple[Sequence[Inode], bytes | None]
"""The existing inodes along a path, root first, and the inline content of the last one if it was fetched."""


class ImmediateReads(Protocol):
    """
    The reads of a store that can answer without waiting. Each returns ``None`` if it might have to wait, or fails.

    They see every commit that was acknowledged before the call, and are not counted in the metrics.
    """

    def chains_now(self, wanted: Sequence[str]) -> Mapping[str, StoredChain] | None:
        """Return the inodes along each path, with its inline content. Missing and very deep paths are left out."""

    def records_now(self, start: str, end: str, limit: int) -> Sequence[Row] | None:
        """See :meth:`IMetadataStore.records`."""


class BlobScan(msgspec.Struct, frozen=True):
    """
    A page of :meth:`IMetadataStore.scan_blobs`.

    :param unverified: the blobs that the caller must check.
    :param count: the number of blobs in the page, including the verified ones. It is 0 at the end.
    :param last_id: the ID after which the next page starts.
    """

    unverified: Sequence[BlobRef]
    count: int
    last_id: str


class IMetadataStore(Interface):
    """
    A store of inodes, links, queues and records.

    - **Atomicity**: a command is applied completely or not at all. Clients never see an intermediate state.
    - **Durability**: once :meth:`apply` fires with a result, the change survives a crash.
    - **Ordering**: commands are totally ordered, and reads are linearizable. A read sees every change that was
      acknowledged before the read began.

    Every method can fail with :class:`callfs.errors.MetadataUnavailable`, which means that nothing changed and the
    call can be retried. :meth:`apply` can also fail with :class:`callfs.errors.OutcomeUnknown`.
    """

    store_id: str = Attribute("The store's random ID, 32 hex digits. Available once the store is open.")
    was_empty: bool = Attribute("Whether :meth:`open` created the store or found only the root in it.")

    may_rewind: bool = Attribute(
        "Whether the store is on a database server, whose failover or restore can undo acknowledged commands."
    )

    def open(importing: bool = False, expected_id: str | None = None) -> Deferred[None]:
        """
        Connect and upgrade the schema. If no store exists, create an empty one that holds only the root directory.

        :param importing: also open a store that has an unfinished import.
        :param expected_id: the ID that the store must have. Nothing is created or written if it does not match.
        :raises WrongStore: the store has a different ID or does not exist.
        :raises UnfinishedImport: the store has an unfinished import and ``importing`` is false.
        :raises StoreUnusable: the existing store cannot be used. The message gives the reason and the remedy.
        """

    def close() -> Deferred[None]:
        """Finish the commands in flight, then close the store."""

    def check() -> Deferred[None]:
        """Fire when the store responds. Used for readiness checks."""

    def apply[R](command: Command[R]) -> Deferred[R]:
        """
        Apply a command.

        :return: the command's result.
        :raises callfs.errors.CallFSError: one of the errors that the command documents.
        """

    def get(path: str, seen_by: Principal | None = None) -> Deferred[Inode | None]:
        """
        Return the inode at a canonical path.

        :param seen_by: if set, return the inode only if no ancestor is closed to this user. Grants are ignored.
        """

    def get_with_content(path: str, seen_by: Principal | None = None) -> Deferred[StoredFile | None]:
        """
        Like :meth:`get`, but also return the file's inline content.

        The content may be missing if the file is being overwritten concurrently. Retry in that case.
        """

    def get_content(blob_id: str) -> Deferred[bytes | None]:
        """Return a blob's inline data, or ``None`` if the store has none."""

    def get_by_id(inode_id: str) -> Deferred[Inode | None]:
        """Return the inode with this ID.

        A path deeper than :data:`callfs.paths.MAX_ANCESTOR_DEPTH` levels is truncated."""

    def get_by_blob(blob_id: str) -> Deferred[Inode | None]:
        """Like :meth:`get_by_id`, but return the file that references this blob as its primary or another copy."""

    def get_chain(path: str) -> Deferred[Sequence[Inode]]:
        """
        Return the existing inodes along ``path``, root first, from one consistent view.

        The last element is the inode at ``path`` if it exists, and otherwise the deepest existing ancestor.
        """

    def get_likely_chain(path: str, with_content: bool) -> Deferred[StoredChain]:
        """
        Like :meth:`get_chain`, but optimized for reads of a path that exists.

        :param with_content: whether to fetch inline content too, if that takes no further query.
        """

    def list_children(directory_id: str, after_name: str = "", limit: int = 1000) -> Deferred[Sequence[Inode]]:
        """
        Return a page of a directory's children, sorted bytewise by name and starting after ``after_name``.

        The root's hidden directories are omitted; see :mod:`callfs.metadata.history.items`.
        """

    def walk(
        directory: str, after_path: str = "", max_depth: int | None = None, limit: int = 1000
    ) -> Deferred[Sequence[Inode]]:
        """
        Return a page of a directory's descendants, sorted bytewise by path and starting after ``after_path``.

        The contents of directories whose paths are too long for a request are omitted, and so are the root's
        hidden directories.

        :param max_depth: the maximum depth to include, where direct children have depth 0. ``None`` means no limit.
        """

    def search(directory: str, after_path: str, step: Search) -> Deferred[Found]:
        """
        Like :meth:`walk`, but the store may omit entries that do not match. It keeps the ancestors of the others.

        The cost depends on ``step.max_examined``, and not on the size of the store or the directory.
        """

    def walk_below(directory_id: str, after_path: str = "", limit: int = 1000) -> Deferred[Sequence[Inode]]:
        """
        Like :meth:`walk`, but for a directory at any depth. In the paths, :data:`callfs.paths.ELLIPSIS` stands for
        it. A walk of the root includes the hidden directories.

        To traverse a tree of any depth, start a new walk at each directory whose path is too long.
        """

    def with_children(directory_ids: Sequence[str]) -> Deferred[frozenset[str]]:
        """Return the IDs of those directories that are not empty. The root must not be among them."""

    def with_foreign_entries(directory_ids: Sequence[str]) -> Deferred[frozenset[str]]:
        """Return the IDs of those directories that have a descendant with another owner."""

    def select(selection: Selection, owner: str | None, limit: int) -> Deferred[Sequence[Inode] | None]:
        """
        Return the inodes of a selection, in any order. A path that is too long for a request may be truncated.

        :param owner: the only owner of interest.
        :return: ``None`` if there are more than ``limit``, or if the store has no index for them.
        """

    def records(start: str, end: str, limit: int = 1000, reverse: bool = False) -> Deferred[Sequence[Row]]:
        """
        Return a page of the record table, from ``start`` (inclusive) to ``end`` (exclusive), in key order.

        Use :class:`callfs.metadata.records.RecordKind` instead of calling this directly.

        :param reverse: return the last records of the range instead, in descending order.
        """

    def record_pages(ranges: Sequence[tuple[str, str]], limit: int) -> Deferred[Sequence[Sequence[Row]]]:
        """Return the first page of each of several ranges outside the feed. They need not be one snapshot."""

    def recent_changes(position: int, limit: int) -> Deferred[tuple[Sequence[Row], Sequence[bytes]]]:
        """
        Return up to ``limit`` feed entries, starting at ``position``, and the changes that have no position yet.

        Below the limit, they include every later change that is committed. This can be much cheaper than
        :meth:`records`.
        """

    def record_groups(prefix: str) -> Deferred[Sequence[str]]:
        """
        Return the distinct groups of the keys that start with ``prefix``, in key order, from one snapshot.

        A key's *group* is the key up to and including its last slash. The cost depends on the number of groups, not
        on the number of records.

        :param prefix: must contain a slash. All keys that start with it must have the same number of slashes.
        """

    def count_records(start: str, end: str) -> Deferred[int]:
        """
        Return the number of records from ``start`` (inclusive) to ``end`` (exclusive).

        The read timeout does not apply. The newest entries of the change feed may not be counted.
        """

    def get_link(token_hash: bytes) -> Deferred[Link | None]:
        """Return the link with this token hash, even if it is used or expired."""

    def links_to(inode_ids: Sequence[str]) -> Deferred[Sequence[Link]]:
        """Return all stored links to these inodes, including used and expired ones, in any order."""

    def list_links(
        created_by: str, after: tuple[int, bytes] = (0, b""), limit: int = 1000
    ) -> Deferred[Sequence[Link]]:
        """
        Return a page of a user's links, sorted by expiry.

        :param created_by: the user, or :data:`ANY_CREATOR`.
        :param after: the expiry and token hash of the last link on the previous page.
        """

    def garbage(
        now: int, placement_kind: str, instance_id: str | None, limit: int = 1000
    ) -> Deferred[Sequence[Garbage]]:
        """
        Return a page of garbage with this kind of placement that may be deleted at ``now``, oldest first.

        :param instance_id: the requesting node for ``localfs``, otherwise ``None``.
        """

    def named_blobs(blob_ids: Sequence[str], with_garbage: bool = True) -> Deferred[frozenset[str]]:
        """
        Return the subset of ``blob_ids`` that is referenced by an inode.

        :param with_garbage: whether to include the blobs in the garbage queue.
        """

    def condemned_blobs(before_at: int, after_id: str = "", limit: int = 1000) -> Deferred[Sequence[str]]:
        """Return a page of the blobs condemned before ``before_at``, sorted by ID."""

    def list_blobs(
        after_id: str = "", limit: int = 1000, instance_id: str | None = None
    ) -> Deferred[Sequence[tuple[BlobRef, str]]]:
        """
        Return a page of referenced blobs with their files' paths, sorted by ID and starting after ``after_id``.

        Replicas are listed as separate blobs. Paths are for display only: a path that is too long for a request is
        shortened to its end. The path is empty if the file is in a removed tree that has not been purged yet.

        :param instance_id: if set, list only the blobs on this node's local disk.
        """

    def scan_blobs(after_id: str, limit: int) -> Deferred[BlobScan]:
        """
        Like :meth:`list_blobs`, but without paths.

        A store may verify the size and SHA-256 of inline content itself, and then only counts the intact blobs.
        """

    def instances() -> Deferred[Sequence[Instance]]:
        """Return the registered nodes."""

    def has_garbage() -> Deferred[bool]:
        """Return whether the garbage queue has any entry. The cost does not depend on its length."""

    def count_garbage() -> Deferred[int]:
        """Return the length of the garbage queue. The cost does not depend on the number of files."""

    def statistics() -> Deferred[StoreStatistics]:
        """Return store-wide counts, which include retained content. This can be slow on large stores."""

    def verify() -> Deferred[Sequence[str]]:
        """
        Check the store's structure and invariants, such as that every parent exists and every file has a blob.

        :return: one sentence per problem, for the operator, or an empty sequence. The check can take a long time.
        """

    def export(consume: Callable[[Sequence[Record]], None]) -> Deferred[None]:
        """
        Pass every record to ``consume``, grouped in the order of :data:`callfs.metadata.export_format.Record`.

        Inodes are sorted by path. The contents of directories with overlong paths follow afterwards, in the form
        that :meth:`walk_below` returns.

        The export is one consistent view of the store. A store that cannot hold a view for that long fails if
        anything changes in the meantime. An export that cannot be completed fails rather than restarts, so no
        record is delivered twice. This method is meant for tools: ``consume`` may be called on any thread, and the
        store waits for it.

        :param consume: receives up to about a thousand records per call. An exception aborts the export.
        :raises callfs.errors.MetadataUnavailable: the store is unavailable, or it changed during the export.
        """


class StoreUnusable(StartupError):
    """Raised when the store is corrupt, belongs to another program, or has a later format."""


SWITCHED_TO_RAFT_ADVICE = (
    "If this node has used another kind of store until now, restore that setting, and migrate with 'callfs cluster "
    "init --convert', or with 'callfs metadata export' and 'callfs metadata import'"
)


class WrongStore(StoreUnusable):
    """
    Raised when the node's files belong to a different store. Nothing was written to the configured store.

    :param expected_id: the ID of the correct store.
    :param found_id: the ID of the configured store, or ``None`` if it does not exist.
    :param advice: the remedy for the operator, in complete sentences.
    """

    def __init__(self, expected_id: str, found_id: str | None, advice: str) -> None:
        found = "a new, empty one" if found_id is None else f"another one, {found_id}"
        if found_id is None:
            advice += ". To migrate the store to this location, use 'callfs metadata import'"
        super().__init__(
            f"The files of this node belong to the metadata store {expected_id}, but the configured one is "
            f"{found}. Nothing was written into it. {advice}"
        )


class UnfinishedImport(StoreUnusable):
    """Raised when the store has an import that was started but not finished."""

    def __init__(self) -> None:
        super().__init__(
            "this metadata store is incomplete because an import was started but not finished; run 'callfs "
            "metadata import --again' with the exported file, or use another store"
        )
