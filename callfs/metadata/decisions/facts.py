"""
Facts: the store state that a decision can query.

A store provides :class:`Facts` and applies :mod:`callfs.metadata.decisions.effects` in the same transaction. The
pure functions in ``callfs.metadata.decisions.table`` run in between, so all stores raise the same errors in the
same order. A store without interactive transactions prefetches the facts, and applies the effects only if the facts
still hold.
"""

from collections.abc import Sequence
from typing import Protocol

import msgspec

from callfs.metadata.records import Row
from callfs.model import Inode, Instance, Link


class InstanceUsage(msgspec.Struct, frozen=True):
    """
    The references that files and queues still have to a node.

    :param copies: whether any file has a copy on the node's local disk.
    :param garbage: the number of garbage queue entries for the node's local disk.
    """

    copies: bool
    garbage: int


class Facts(Protocol):
    """The state of the store as one transaction sees it."""

    counts_foreign: bool
    """Whether directories track their foreign entry counts."""
    may_rewind: bool
    """See :class:`callfs.metadata.interfaces.IMetadataStore`."""

    def inode(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""

    def chain(self, path: str) -> Sequence[Inode]:
        """Return the existing inodes along ``path``, root first."""

    def lock(self, path: str) -> None:
        """Declare that the decision changes the entry at a path that its command may not have locked."""

    def has_children(self, directory_id: str) -> bool:
        """Return whether the directory has any entries."""

    def foreign_entries(self, directory_id: str) -> int:
        """Return the directory's foreign entry count."""

    def entries_foreign_to(self, directory_id: str, owner: str) -> int:
        """Return the directory's foreign entry count if ``owner`` owned it. This scans every entry."""

    def removed_entries(self, directory_id: str, limit: int) -> Sequence[Inode]:
        """
        Return the first entries of a directory in a removed tree, sorted by name. Their paths are ``.../<name>``.

        :param directory_id: the directory, or :data:`callfs.model.REMOVED_INODE_ID` for the tops of all such trees.
        """

    def records(self, start: str, end: str, limit: int) -> Sequence[Row]:
        """Return the first records from ``start`` (inclusive) to ``end`` (exclusive). The feed cannot be read."""

    def any_condemned(self, blob_ids: Sequence[str]) -> bool:
        """Return whether any of the blobs is condemned."""

    def link(self, token_hash: bytes) -> Link | None:
        """Return the link with this token hash."""

    def links_of(self, inode_id: str) -> Sequence[Link]:
        """Return all links to an inode, sorted by token hash."""

    def instance(self, instance_id: str) -> Instance | None:
        """Return the node with this ID."""

    def instance_usage(self, instance_id: str) -> InstanceUsage:
        """Return the references that files and queues have to the node."""

    def unfinished_import(self) -> str | None:
        """Return the ID of the unfinished import, or ``None`` if there is none."""

    def is_empty(self) -> bool:
        """
        Return whether the store has only the root: no other inodes, links, queue entries, condemned blobs or nodes.
        """
