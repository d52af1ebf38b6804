"""Converts the WebDAV locks and copy markers that format 2 kept in the root inode's headers to records."""

from collections.abc import Collection, Sequence

import msgspec

from callfs.metadata.commands import WriteLock
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.records import Row, SetRecord
from callfs.model import ROOT_INODE_ID, Inode

_LOCKS = "locks"
_COPIES = "copies"


class RootValues:
    """A :class:`callfs.migrations.stores.data_steps.DataStep`. The janitor later deletes what has expired."""

    def __init__(self, root: Inode) -> None:
        headers = root.headers or {}
        self._copies = msgspec.json.decode(headers.get(_COPIES, "{}"), type=dict[str, int])
        self._locks: dict[str, list[WriteLock]] = {}
        for lock in msgspec.json.decode(headers.get(_LOCKS, "[]"), type=list[WriteLock]):
            self._locks.setdefault(lock.inode_id, []).append(lock)

    @property
    def inode_ids(self) -> Collection[str]:
        """The locked inodes."""
        return self._locks.keys()

    def convert(self, inode: Inode) -> tuple[Inode, Sequence[Row]]:
        """Flag a locked inode, and remove the values from the root."""
        added: list[SetRecord] = []
        if inode.id == ROOT_INODE_ID and inode.headers:
            others = {name: value for name, value in inode.headers.items() if name not in (_LOCKS, _COPIES)}
            inode = msgspec.structs.replace(inode, headers=others or None)
            added += [COPY_LEASES.create(*lease) for lease in self._copies.items()]
        # The root kept a lock after its inode had moved, although that ended it.
        if locks := [lock for lock in self._locks.get(inode.id, ()) if lock.path == inode.path]:
            inode = lock_records.flagged(inode, locks)
            added += [record for lock in locks for record in lock_records.create(lock)]
        return inode, [(record.key, record.new) for record in added if record.new is not None]
