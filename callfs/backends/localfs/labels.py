"""
Labels that record which file a blob belongs to.

A label is an extended attribute on the blob's file. It holds the file's path, the user who wrote the content, and
the content's digest. Labels are not read in normal operation. If the metadata and all its backups are lost,
``callfs fsck --rebuild-metadata`` uses them to recover the paths.
"""

from __future__ import annotations

import os
from contextlib import suppress

import msgspec

from callfs.runtime.written_file import written_path
from callfs.telemetry import tracing

_ATTRIBUTE = "user.callfs"
_IN_INODE_BYTES = 64
"""
Maximum label size that fits in an ext4 inode. A longer label takes a whole block, like a small file's content.
"""
_SHORT_DIGEST_BYTES = 4


class Label(msgspec.Struct, frozen=True, array_like=True):
    """
    The label stored with a blob.

    :param path: the path of the file when the blob was written. Later renames are not reflected.
    :param user: the user who wrote the blob, or an empty string if a node wrote it on its own behalf.
    :param sha256: the digest. For a small blob this may be only a prefix, which is still enough to detect
        corruption.
    """

    path: str
    user: str
    sha256: bytes


_encode = msgspec.msgpack.encode
_decoder = msgspec.msgpack.Decoder(Label)


def current_file() -> tuple[str, str] | None:
    """Return the path and user for blobs created in the current context, or ``None`` if no path is set."""
    path = written_path()
    if path is None:
        return None
    origin = tracing.current()
    return path, "" if origin is None else origin.user


def write_label(fd: int, file: tuple[str, str], sha256: bytes, is_small: bool = False) -> None:
    """
    Attach a label to an open file. Do nothing if the file system lacks support or space for it.

    :param is_small: whether the content is small enough that its digest is cheap to recompute.
    """
    label = _encode(Label(*file, sha256))
    if is_small and 0 < len(label) - _IN_INODE_BYTES <= len(sha256) - _SHORT_DIGEST_BYTES:
        label = _encode(Label(*file, sha256[:_SHORT_DIGEST_BYTES]))
    with suppress(OSError):
        os.setxattr(fd, _ATTRIBUTE, label)


def read_label(path: str) -> Label | None:
    """
    Return the label of a blob's file, or ``None`` if it has none.

    :raises OSError: the file cannot be read.
    """
    try:
        return _decoder.decode(os.getxattr(path, _ATTRIBUTE, follow_symlinks=False))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    except OSError:
        os.lstat(path)
        return None
