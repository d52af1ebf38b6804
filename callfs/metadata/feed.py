"""
The stored form of the change feed.

Every command that changes the tree appends its changes in its own transaction. They are the records
``change/<position>``. Positions are consecutive and start at 1. A store assigns the position after the newest
record's, so trimming must keep that record.

A moved or removed tree is one entry. Replaying the feed reproduces the tree.
"""

import enum

import msgspec

from callfs.metadata.records import RecordKind


class ChangeKind(enum.IntEnum):
    """The kind of a change. The numbers are stored."""

    CREATE = 1
    WRITE = 2
    """A file's content was replaced."""
    ATTRIBUTES = 3
    MOVE = 4
    """
    An entry was moved with its descendants. Its attributes may have changed too.

    Retaining and restoring are moves into and out of a hidden directory.
    """
    DELETE = 5
    """An entry was deleted with its descendants."""
    RESCAN = 6
    """Anything in a directory may have changed. An import appends this for the root."""


class EntryState(msgspec.Struct, frozen=True, array_like=True):
    """
    A file or directory before or after a change.

    :param anchor_ids: the IDs of the ancestors that other users could not read. Without a grant, only
        principals who may list all of these directories may see this state.
    :param shared_ids: the IDs of the ancestors that had grants.
    :param subjects: the subjects of the directory's own grants.
    :param writer: the user to whom a file is charged, if not the owner.
    """

    path: str
    parent_id: str
    anchor_ids: tuple[str, ...]
    size: int
    mode: int
    owner: str
    shared_ids: tuple[str, ...] = ()
    subjects: tuple[str, ...] = ()
    writer: str | None = None


class Change(msgspec.Struct, frozen=True, array_like=True):
    """
    An entry of the change feed.

    :param at: the command's timestamp. It comes from the clock of the node that made the change, so it does not
        always increase with the position.
    :param content_id: a file's last content ID, or ``None`` for a directory.
    :param before: the previous state, or ``None`` for ``CREATE`` and ``RESCAN``.
    :param after: the new state, or ``None`` for ``DELETE``.
    :param began_at: when the request for the change began, if a client made one. It orders the writes of clients
        that have left; see :mod:`callfs.fs.write.ordering`.
    """

    kind: ChangeKind
    at: int
    user: str
    inode_id: str
    content_id: str | None
    before: EntryState | None
    after: EntryState | None
    began_at: int | None = None

    @property
    def is_directory(self) -> bool:
        """Whether the changed entry is a directory."""
        return self.content_id is None


CHANGES = RecordKind("change", Change)


def name_of(position: int) -> str:
    """Return the name of the record at a position: 16 decimal digits, which ``int`` converts back."""
    return f"{position:016d}"
