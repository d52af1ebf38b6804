"""
The values of a two-way sync.

Paths are relative to the two roots. The *digest* of an entry is the SHA-256 of a file, or one of the constants
below, so that a single comparison covers existence, type and content.
"""

import hashlib
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

ABSENT = b""
DIRECTORY = b"/"
UNMEASURED = b"?"
"""The digest of a file whose content has not been read. It is never in the base."""
EMPTY = hashlib.sha256().digest()


def is_file(digest: bytes) -> bool:
    """Return whether a digest is that of a file."""
    return digest not in (ABSENT, DIRECTORY)


def is_content(digest: bytes) -> bool:
    """Return whether a digest identifies data. Empty files have none, and are unrelated to each other."""
    return len(digest) == len(EMPTY) and digest != EMPTY


class BaseEntry(NamedTuple):
    """
    The state of a path when both sides last agreed.

    :ivar digest: ``ABSENT`` if the agreement is void. The entry then only remembers the privacy.
    :ivar is_private: whether the server's entry was private. If the sync has to create it again, it is private too.
    :ivar identity: that of the local entry.
    :ivar ctime: that of a local file, or 0 if it is unknown.
    """

    digest: bytes
    is_private: bool = False
    identity: int = 0
    ctime: int = 0


class LocalEntry(NamedTuple):
    """
    A local file or directory.

    :ivar is_private: whether other local users cannot read it. This matters only for a new entry.
    :ivar ctime: in nanoseconds, or 0 if a further change might not alter it, so that the digest cannot be reused.
    :ivar identity: a number that it keeps when it is renamed, and that no other entry gets. If the file system
        has none, it is :func:`weak_identity` for a file, and 0 for a directory. Only a scan determines it.
    """

    digest: bytes
    inode: int
    is_private: bool = False
    size: int = 0
    mtime: int = 0
    ctime: int = 0
    identity: int = 0


class RemoteEntry(NamedTuple):
    """
    A file or directory on the server.

    :ivar is_foreign: whether it is private and belongs to another user.
    :ivar is_lost: whether the server has no intact copy of the content.
    """

    digest: bytes
    etag: str = ""
    size: int = 0
    is_private: bool = False
    is_foreign: bool = False
    is_lost: bool = False


NO_BASE = BaseEntry(ABSENT)
NO_LOCAL = LocalEntry(ABSENT, 0)
NO_REMOTE = RemoteEntry(ABSENT)


class Trees(NamedTuple):
    """The entries of the three trees by path, without the root."""

    base: Mapping[str, BaseEntry]
    local: Mapping[str, LocalEntry]
    remote: Mapping[str, RemoteEntry]

    def digests(self, path: str) -> tuple[bytes, bytes, bytes]:
        """Return the base, local and remote digests of a path."""
        return (
            self.base.get(path, NO_BASE)[0],
            self.local.get(path, NO_LOCAL)[0],
            self.remote.get(path, NO_REMOTE)[0],
        )

    def differences(self) -> Iterator[str]:
        """Yield each path on which the trees disagree."""
        base, local, remote = self
        for path, entry in local.items():
            other = remote.get(path, NO_REMOTE)
            if entry.digest != other.digest or other.is_lost or base.get(path) != agreement(entry, other):
                yield path
        yield from (path for path in remote if path not in local)
        yield from (path for path in base if path not in local and path not in remote)


def agreement(local: LocalEntry, remote: RemoteEntry) -> BaseEntry:
    """Return the base entry for equal sides."""
    return BaseEntry(local.digest, remote.is_private, local.identity, local.ctime)


def weak_identity(file: LocalEntry) -> int:
    """Return a negative substitute for a file's identity. A new file shares it only with a copied mtime."""
    return -1 - (file.inode * 0x9E3779B97F4A7C15 + file.mtime) % 2**63


def is_same_entry(base: BaseEntry, local: LocalEntry) -> bool:
    """Return whether a local entry is known to be the one that a base entry describes."""
    return bool(base.identity) and base.identity in (local.identity, weak_identity(local))


class Subtrees(set[str]):
    """A set of paths, each of which stands for its descendants too."""

    def covers(self, path: str) -> bool:
        """Return whether a path or one of its ancestors is in the set."""
        return bool(self) and self.root_of(path) is not None

    def root_of(self, path: str) -> str | None:
        """Return the nearest member at or above a path."""
        while path not in self:
            if not path:
                return None
            path = path.rpartition("/")[0]
        return path


class Action(StrEnum):
    """The kinds of operations. The values are stored, and printed."""

    UPLOAD = "upload"
    DOWNLOAD = "download"
    MEASURE = "compare"
    """Read a file for which the server has no checksum."""
    MKDIR_REMOTE = "mkdir-remote"
    MKDIR_LOCAL = "mkdir-local"
    MOVE_REMOTE = "move-remote"
    MOVE_LOCAL = "move-local"
    CONFLICT_REMOTE = "conflict-remote"
    """Give a file on the server a conflict name."""
    CONFLICT_LOCAL = "conflict-local"
    DELETE_REMOTE = "delete-remote"
    DELETE_LOCAL = "delete-local"

    @property
    def is_remote(self) -> bool:
        """Whether it changes the server."""
        return self is Action.UPLOAD or self.endswith("-remote")


class Operation(NamedTuple):
    """
    A change to one side.

    :ivar source: the path from which an entry moves to ``path``.
    :ivar new: the digest of what is put at ``path``; see also :attr:`moves_base`.
    :ivar old: the digest of what is replaced or deleted there. Litter counts as ``EMPTY``.
    :ivar etag: the entity tag that the server's file must still have.
    :ivar readers: the intent for a new entry; see :meth:`callfs.client.Client.write`.
    :ivar size: the number of bytes to transfer.
    :ivar result: the entity tag that an upload has produced, once the server has responded.
    :ivar is_done: whether the operation is known to have happened. For the server, only the feed proves that.
    :ivar identity: that of the local entry which is uploaded or moved.
    """

    action: Action
    path: str
    source: str = ""
    new: bytes = ABSENT
    old: bytes = ABSENT
    etag: str = ""
    readers: str = ""
    size: int = 0
    result: str = ""
    is_done: bool = False
    identity: int = 0

    @property
    def moves_base(self) -> bool:
        """Whether it moves an entry with its base entries, whatever it contains. A file is then ``UNMEASURED``."""
        return self.action in (Action.MOVE_LOCAL, Action.MOVE_REMOTE) and self.new in (DIRECTORY, UNMEASURED)

    @property
    def paths(self) -> tuple[str, ...]:
        """The paths that it changes."""
        return (self.path, self.source) if self.source else (self.path,)


def conflict_names(path: str, label: str, reason: str = "conflict") -> Iterator[str]:
    """Yield the names for a conflict copy of a file, beside it and with its extension, in order of preference."""
    directory, slash, name = path.rpartition("/")
    stem, dot, extension = name.rpartition(".")
    if not stem or len(extension) > 16:
        stem, dot, extension = name, "", ""
    number = 1
    while True:
        suffix = f" ({reason} {label}{'' if number == 1 else f' {number}'}){dot}{extension}"
        shortened = stem.encode()[: 255 - len(suffix.encode())].decode(errors="ignore")
        yield f"{directory}{slash}{shortened}{suffix}"
        number += 1
