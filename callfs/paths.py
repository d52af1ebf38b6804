"""
Path validation and canonicalization. No other module splits paths on ``/``.

Paths inside CallFS are always canonical: ``/`` for the root, and otherwise ``/a/b`` with no empty, ``.`` or ``..``
segment and no trailing slash. Authorization, metadata and storage see only this form.

Moves can nest trees to any depth. If a path would be too long, its leading directories may be replaced by
:data:`ELLIPSIS`. Such a truncated path is only for display and cannot be looked up.
"""

import re
import unicodedata
from collections.abc import Iterator, Sequence
from urllib.parse import unquote_to_bytes

from callfs.errors import InvalidPath

ROOT = "/"
MAX_SEGMENT_BYTES = 255
MAX_PATH_BYTES = 4096
MAX_ANCESTOR_DEPTH = 4096
"""Maximum number of levels to walk up from an inode: twice the depth of any path that a request can specify."""
ELLIPSIS = "..."
HIDDEN_PREFIX = "/\x01"
"""Starts the paths of the root's hidden directories. No request can contain it."""
AFTER_HIDDEN = "\x02"
"""A name that sorts after the hidden directories and before all others."""

_FORBIDDEN = frozenset(
    [chr(code) for code in range(0x20)]
    + [chr(code) for code in range(0x7F, 0xA0)]
    + ["\\"]
    + [chr(code) for code in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))]
)
_PLAIN = re.compile(rf"(?:/(?!\.\.?(?:/|\Z))[^/{re.escape(''.join(sorted(_FORBIDDEN)))}\ud800-\udfff]{{1,63}})+")


def is_plain(path: str) -> bool:
    """
    Return whether a path below the root is canonical and has only short names. Its length is not checked.

    This is several times faster than :func:`canonical`. A name of 63 characters cannot exceed its limit in bytes.
    """
    return _PLAIN.fullmatch(path) is not None


def canonical(raw: str, max_bytes: int = MAX_PATH_BYTES) -> str:
    """
    Return the canonical form of a decoded path.

    :param raw: the client's path, already percent-decoded. The leading slash is optional.
    :param max_bytes: the maximum length of the path.
    :raises InvalidPath: the path has a ``..`` segment, contains a forbidden character, or is too long.
    """
    if not _FORBIDDEN.isdisjoint(raw):
        raise InvalidPath(
            "the path contains a forbidden character: control characters, backslashes and bidirectional "
            "overrides are not allowed in names"
        )
    refuse_parent_segment(raw)
    segments = [segment for segment in raw.split("/") if segment not in ("", ".")]
    path = "/" + "/".join(segments)
    try:
        encoded = path.encode()
    except UnicodeEncodeError:
        raise InvalidPath("the path isn't valid UTF-8") from None
    if len(encoded) > MAX_SEGMENT_BYTES and max(map(len, encoded.split(b"/"))) > MAX_SEGMENT_BYTES:
        raise InvalidPath(f"a name in the path is longer than {MAX_SEGMENT_BYTES} bytes")
    if segments and len(encoded) > max_bytes:
        raise InvalidPath(f"the path is longer than {max_bytes} bytes")
    return path


def refuse_parent_segment(raw: str) -> None:
    """
    Refuse a decoded path that has a ``..`` segment.

    Resolving it would let a name that an application appends to a directory reach any other file.

    :raises InvalidPath: it has one.
    """
    if ".." in raw and ".." in raw.split("/"):
        raise InvalidPath("the path has a '..' segment; give the entry's full path without it")


def from_url(encoded: bytes) -> tuple[str, bool]:
    """
    Percent-decode the path of a request target exactly once and canonicalize it.

    :param encoded: the part of the raw request target that follows the route, still percent-encoded.
    :return: the canonical path, and whether the client indicated a directory with a trailing slash. The empty path
        and the root always indicate a directory.
    :raises InvalidPath: as for :func:`canonical`, or the path is not valid UTF-8.
    """
    try:
        decoded = (unquote_to_bytes(encoded) if b"%" in encoded else encoded).decode("utf-8")
    except UnicodeDecodeError:
        raise InvalidPath("the path isn't valid UTF-8") from None
    path = decoded if decoded.startswith("/") else "/" + decoded
    if len(encoded) < MAX_PATH_BYTES and is_plain(path):
        return path, False
    path = canonical(decoded)
    return path, path == ROOT or indicates_directory(decoded)


def indicates_directory(raw: str) -> bool:
    """Return whether the last segment of a decoded, non-canonical path indicates a directory."""
    return raw.rpartition("/")[2] in ("", ".")


def parent(path: str) -> str:
    """Return the path of the parent directory. The root is its own parent."""
    return path.rpartition("/")[0] or ROOT


def name(path: str) -> str:
    """Return the last segment of a path, or an empty string for the root."""
    return path.rpartition("/")[2]


def join(directory: str, segment: str) -> str:
    """Return the path of the child ``segment`` of a canonical ``directory``."""
    return f"/{segment}" if directory == ROOT else f"{directory}/{segment}"


def valid_name(segment: str) -> str:
    """
    Validate a single segment, such as the new name in a rename, and return it.

    :raises InvalidPath: the segment is empty, ``.`` or ``..``, contains a slash or a forbidden character, or is too
        long.
    """
    if segment in ("", ".", "..") or "/" in segment or canonical(segment) != "/" + segment:
        raise InvalidPath("a name must be a single path segment: not empty, not '.' or '..', and without '/'")
    return segment


def ancestors(path: str) -> Iterator[str]:
    """Yield the ancestors of ``path``, starting with the root. The root itself has none."""
    if path == ROOT:
        return
    yield ROOT
    position = path.find("/", 1)
    while position != -1:
        yield path[:position]
        position = path.find("/", position + 1)


def is_within(path: str, directory: str) -> bool:
    """Return whether ``path`` is ``directory`` or one of its descendants."""
    return path == directory or path.startswith(subtree_start(directory))


def is_hidden(path: str) -> bool:
    """Return whether a path is at or below a hidden directory."""
    return path.startswith(HIDDEN_PREFIX)


def is_reachable(path: str) -> bool:
    """Return whether a path returned by a store is neither hidden nor truncated."""
    return path.startswith(ROOT) and not is_hidden(path)


def is_addressable(path: str) -> bool:
    """Return whether a path returned by a store can be used in a request."""
    return path.startswith("/") and not is_too_long(path)


def is_too_long(path: str) -> bool:
    """Return whether a path exceeds the length limit."""
    return len(path) > MAX_PATH_BYTES // 4 and len(path.encode()) > MAX_PATH_BYTES


def from_names(names: Sequence[str], from_root: bool) -> str:
    """Join names, outermost first, into a path. Unless ``from_root`` is true, mark the path as truncated."""
    return ("/" if from_root else f"{ELLIPSIS}/") + "/".join(names)


def shortened(path: str) -> str:
    """Return a path for display, keeping only its end if it is too long."""
    if not is_too_long(path):
        return path
    end = path.encode()[-MAX_PATH_BYTES:]
    return ELLIPSIS + end[end.index(b"/") :].decode()


def depth(path: str) -> int:
    """Return the number of segments in a path, which is 0 for the root."""
    return 0 if path == ROOT else path.count("/")


def subtree_start(directory: str) -> str:
    """Return the exclusive lower bound, in bytewise order, of all paths below ``directory``."""
    return ROOT if directory == ROOT else directory + "/"


def fold(name: str) -> str:
    """Return a key that is equal for names that differ only in case or Unicode normalization."""
    return unicodedata.normalize("NFD", name).upper().casefold()
