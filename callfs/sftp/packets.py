"""The encoding of SFTP version 3 (draft-ietf-secsh-filexfer-02). Nothing here does I/O."""

import enum
import stat
import struct
from collections.abc import Sequence
from datetime import UTC, datetime

import msgspec

from callfs import paths
from callfs.errors import (
    CallFSError,
    FileNotFound,
    InvalidPath,
    NotADirectory,
    ParentNotADirectory,
    PermissionDenied,
)
from callfs.fs.handles.context import Entry

VERSION = 3
MAX_PACKET_BYTES = 256 * 1024
MAX_DATA_BYTES = MAX_PACKET_BYTES - 1024
"""The limits of OpenSSH's server, which clients are known to work with."""

OWNER_ID = 1000
"""The user and group ID of every entry. Users have no numbers, and this is that of a desktop's first account."""

MICROSECONDS = 1_000_000
_HALF_YEAR = 182 * 86_400 * MICROSECONDS
_HAS_SIZE, _HAS_OWNER, _HAS_MODE, _HAS_TIMES, _HAS_EXTENSIONS = 1, 2, 4, 8, 0x8000_0000


class Type(enum.IntEnum):
    """The packet types, without their prefix ``SSH_FXP_``."""

    INIT, VERSION, OPEN, CLOSE, READ, WRITE, LSTAT, FSTAT, SETSTAT, FSETSTAT = range(1, 11)
    OPENDIR, READDIR, REMOVE, MKDIR, RMDIR, REALPATH, STAT, RENAME, READLINK, SYMLINK = range(11, 21)
    STATUS, HANDLE, DATA, NAME, ATTRS = range(101, 106)
    EXTENDED, EXTENDED_REPLY = 200, 201


class Status(enum.IntEnum):
    """The status codes, without their prefix ``SSH_FX_``."""

    OK, EOF, NO_SUCH_FILE, PERMISSION_DENIED, FAILURE = range(5)
    OP_UNSUPPORTED = 8


Reply = tuple[Type, bytes]
"""The type of a reply, and its fields after the request ID."""


class Malformed(Exception):
    """A packet cannot be parsed. It may have been a write, so its session must not continue."""


class Attributes(msgspec.Struct, frozen=True):
    """
    The attributes in a request. The access time is not stored.

    :param owner: the user ID and the group ID.
    """

    size: int | None = None
    owner: tuple[int, int] | None = None
    mode: int | None = None
    mtime: int | None = None
    has_extensions: bool = False


class Reader:
    """A parser for the fields of a packet (RFC 4251, section 5). Its methods raise :class:`Malformed`."""

    __slots__ = ("_data", "position")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.position = 0

    def _take(self, count: int) -> bytes:
        start, self.position = self.position, self.position + count
        if self.position > len(self._data):
            raise Malformed("it ends in the middle of a field")
        return self._data[start : self.position]

    def integer(self, size: int = 4) -> int:
        """Return an unsigned integer of ``size`` bytes."""
        return int.from_bytes(self._take(size))

    def boolean(self) -> bool:
        """Return a boolean."""
        return bool(self.integer(1))

    def string(self) -> bytes:
        """Return a string of bytes."""
        return self._take(self.integer())

    def attributes(self) -> Attributes:
        """Return the attributes that end a request."""
        flags = self.integer()
        size = self.integer(8) if flags & _HAS_SIZE else None
        owner = (self.integer(), self.integer()) if flags & _HAS_OWNER else None
        mode = stat.S_IMODE(self.integer() & 0xFFFF) if flags & _HAS_MODE else None
        mtime = (self.integer(), self.integer())[1] * MICROSECONDS if flags & _HAS_TIMES else None
        return Attributes(size, owner, mode, mtime, bool(flags & _HAS_EXTENSIONS and self.integer()))


def resolve(raw: bytes, directory: str) -> str:
    """
    Return the canonical form of a client's path. As in POSIX, the root is its own parent.

    :param directory: the directory to which a relative path refers.
    :raises InvalidPath: see :func:`callfs.paths.canonical`.
    """
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        raise InvalidPath("the path isn't valid UTF-8; set the client's file name encoding to UTF-8") from None
    names: list[str] = []
    for name in (text if text.startswith("/") else f"{directory}/{text}").split("/"):
        if name == "..":
            del names[-1:]
        elif name not in ("", "."):
            names.append(name)
    return paths.canonical("/".join(names))


def string(data: bytes | str) -> bytes:
    """Encode a string."""
    encoded = data.encode() if isinstance(data, str) else data
    return len(encoded).to_bytes(4) + encoded


def packet(request_id: int, reply: Reply) -> bytes:
    """Encode a reply. In a version packet, the version takes the place of the request ID."""
    return struct.pack(">IBI", 5 + len(reply[1]), reply[0], request_id) + reply[1]


def status(code: Status, message: str) -> Reply:
    """Return a status reply."""
    return Type.STATUS, code.to_bytes(4) + string(message) + string("en")


OK = status(Status.OK, "Success")
END = status(Status.EOF, "End of file")


def failure(error: CallFSError) -> Reply:
    """Return the reply for an error. Version 3 has no codes for most of them."""
    if isinstance(error, FileNotFound | NotADirectory | ParentNotADirectory):
        return status(Status.NO_SUCH_FILE, error.message)
    return status(
        Status.PERMISSION_DENIED if isinstance(error, PermissionDenied) else Status.FAILURE, error.message
    )


def attributes_of(entry: Entry) -> bytes:
    """Encode the attributes of an entry."""
    flags, seconds = _HAS_SIZE | _HAS_OWNER | _HAS_MODE | _HAS_TIMES, _seconds(entry.mtime)
    return struct.pack(">IQ5I", flags, entry.size, OWNER_ID, OWNER_ID, _full_mode(entry), seconds, seconds)


def listing(entries: Sequence[tuple[str, Entry]], now: int) -> Reply:
    """Return the reply with a page of a directory, given the name of each entry."""
    encoded = (string(name) + string(_long_name(name, each, now)) + attributes_of(each) for name, each in entries)
    return Type.NAME, len(entries).to_bytes(4) + b"".join(encoded)


def one_name(name: str) -> Reply:
    """Return the reply with a path that has no attributes."""
    return Type.NAME, (1).to_bytes(4) + 2 * string(name) + bytes(4)


def _seconds(timestamp: int) -> int:
    return min(max(timestamp // MICROSECONDS, 0), 2**32 - 1)


def _full_mode(entry: Entry) -> int:
    return (stat.S_IFDIR if entry.is_directory else stat.S_IFREG) | entry.mode


def _long_name(name: str, entry: Entry, now: int) -> str:
    """Return a line like those of ``ls -l``, from which clients take the owner's name."""
    is_recent = 0 <= now - entry.mtime < _HALF_YEAR
    date = datetime.fromtimestamp(_seconds(entry.mtime), UTC).strftime("%b %e %H:%M" if is_recent else "%b %e  %Y")
    return (
        f"{stat.filemode(_full_mode(entry))}    1 {entry.owner:<8} {entry.owner:<8} {entry.size:>8} {date} {name}"
    )
