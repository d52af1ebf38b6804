"""
Checks paths and brings them into canonical form; nothing else splits on ``/``.

A path inside CallFS is always canonical: ``/`` for the root, else ``/a/b`` with no empty, ``.`` or ``..``
segment and no trailing slash. Authorization, metadata and storage see only this form.

Moves can put trees below each other without end. A path that would be too long can begin with :data:`CUT` in place
of the directories above: it is for people to read, and nothing is found by it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from urllib.parse import unquote_to_bytes

from callfs.errors import InvalidPath

ROOT = "/"
MAX_SEGMENT_BYTES = 255
MAX_PATH_BYTES = 4096
MOST_STEPS = 4096
"""How far up the root is looked for from an inode: twice as far as a path can lead that a request names."""
CUT = "..."

_FORBIDDEN = frozenset(
    [chr(code) for code in range(0x20)]
    + [chr(code) for code in range(0x7F, 0xA0)]
    + ["\\"]
    + [chr(code) for code in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))]
)

_PLAIN = re.compile(rb"[\w-][\w.-]*(?:/[\w-][\w.-]*)*")
"""Names with nothing to decode, to refuse or to leave out, as most are."""


def canonical(raw: str, longest_bytes: int = MAX_PATH_BYTES) -> str:
    """
    Bring a decoded path into canonical form.

    :param raw: the path as the client gave it, percent-decoded already; leading slash optional.
    :param longest_bytes: how long the path may be.
    :return: the canonical path.
    :raises InvalidPath: it climbs above the root, has a forbidden character, or is too long.
    """
    if not _FORBIDDEN.isdisjoint(raw):
        raise InvalidPath(
            "the path has a character that isn't allowed: control characters, backslash and "
            "bidirectional overrides can't be part of a name"
        )
    segments: list[str] = []
    for segment in raw.split("/"):
        if segment == "..":
            if not segments:
                raise InvalidPath("the path climbs above the root")
            segments.pop()
        elif segment not in ("", "."):
            segments.append(segment)
    return _checked(segments, longest_bytes)


def _checked(segments: list[str], longest_bytes: int) -> str:
    path = "/" + "/".join(segments)
    try:
        sizes = [len(segment.encode("utf-8")) for segment in segments]
    except UnicodeEncodeError:
        raise InvalidPath("the path isn't valid UTF-8") from None
    if any(size > MAX_SEGMENT_BYTES for size in sizes):
        raise InvalidPath(f"a name in the path is longer than {MAX_SEGMENT_BYTES} bytes")
    if sum(sizes) + len(sizes) > longest_bytes:
        raise InvalidPath(f"the path is longer than {longest_bytes} bytes")
    return path


def from_url(encoded: bytes) -> tuple[str, bool]:
    """
    Decode the path part of a request target, once, and bring it into canonical form.

    :param encoded: what follows the route in the raw request target, still percent-encoded.
    :return: the canonical path, and whether the client said "directory" with a trailing slash
        (the empty path and the root always do).
    :raises InvalidPath: as :func:`canonical`; and for bytes that are no UTF-8.
    """
    if len(encoded) <= MAX_SEGMENT_BYTES and _PLAIN.fullmatch(encoded):
        return "/" + encoded.decode(), False
    try:
        decoded = unquote_to_bytes(encoded).decode("utf-8")
    except UnicodeDecodeError:
        raise InvalidPath("the path isn't valid UTF-8") from None
    path = canonical(decoded)
    return path, path == ROOT or says_directory(decoded)


def says_directory(raw: str) -> bool:
    """Whether a decoded, not yet canonical path names a directory by its last segment."""
    return raw.rpartition("/")[2] in ("", ".", "..")


def parent(path: str) -> str:
    """The path of the directory that holds ``path``; the root's parent is the root."""
    return path.rpartition("/")[0] or ROOT


def name(path: str) -> str:
    """The last segment; empty for the root."""
    return path.rpartition("/")[2]


def join(directory: str, segment: str) -> str:
    """The path of the child ``segment`` of a canonical ``directory``."""
    return f"/{segment}" if directory == ROOT else f"{directory}/{segment}"


def valid_name(segment: str) -> str:
    """
    Check a single segment, as for a rename in place.

    :raises InvalidPath: it is empty, ``.`` or ``..``, has a slash or a forbidden character, or is too long.
    """
    if segment in ("", ".", "..") or "/" in segment or canonical(segment) != "/" + segment:
        raise InvalidPath("a name is one path segment: not empty, not '.' or '..', and without '/'")
    return segment


def ancestors(path: str) -> Iterator[str]:
    """All directories above ``path``, the root first; none for the root itself."""
    if path == ROOT:
        return
    yield ROOT
    position = path.find("/", 1)
    while position != -1:
        yield path[:position]
        position = path.find("/", position + 1)


def is_within(path: str, directory: str) -> bool:
    """Whether ``path`` is ``directory`` itself or lies anywhere below it."""
    return path == directory or path.startswith(subtree_start(directory))


def is_nameable(path: str) -> bool:
    """Whether a request can name a path that a store gave."""
    return path.startswith("/") and not is_too_long(path)


def is_too_long(path: str) -> bool:
    """Whether a path is over its limit."""
    return len(path) > MAX_PATH_BYTES // 4 and len(path.encode()) > MAX_PATH_BYTES


def from_names(names: Sequence[str], from_root: bool) -> str:
    """The path that some names make, the highest first; ``from_root``: they are all that there are."""
    return ("/" if from_root else f"{CUT}/") + "/".join(names)


def shortened(path: str) -> str:
    """A path for people to read: of one that is too long the end."""
    if not is_too_long(path):
        return path
    end = path.encode()[-MAX_PATH_BYTES:]
    return CUT + end[end.index(b"/") :].decode()


def depth(path: str) -> int:
    """How many segments the path has; 0 for the root."""
    return 0 if path == ROOT else path.count("/")


def subtree_start(directory: str) -> str:
    """The lower bound, exclusive, of all paths below ``directory`` in bytewise order."""
    return ROOT if directory == ROOT else directory + "/"


def subtree_end(directory: str) -> str:
    """The upper bound, exclusive, of all paths below ``directory``: ``0`` follows ``/`` in ASCII."""
    return "0" if directory == ROOT else directory + "0"
