"""
Writes beside a blob which file it is for.

It is an extended attribute of the blob's file, and also has the user who wrote the bytes, and their digest. Nothing
reads it as long as there is a metadata store; should all names be lost, and every backup of them, the files get
them back from there (``callfs fsck --rebuild-metadata``).
"""

from __future__ import annotations

import os
from contextlib import suppress

import msgspec

from callfs.runtime.written_file import written_path
from callfs.telemetry import tracing

_ATTRIBUTE = "user.callfs"
_IN_INODE_BYTES = 64
"""So long a label has room in an inode of ext4. A longer one takes a block, as much as a small file's own bytes."""
_SHORT_DIGEST_BYTES = 4


class Label(msgspec.Struct, frozen=True, array_like=True):
    """
    What is written beside a blob.

    :param path: of its file when the blob was written; later renames aren't in it.
    :param user: who wrote it; empty for what a node did by itself.
    :param sha256: the digest; of a small blob perhaps only its beginning, which still tells damage.
    """

    path: str
    user: str
    sha256: bytes


_encode = msgspec.msgpack.encode
_decoder = msgspec.msgpack.Decoder(Label)


def current_file() -> tuple[str, str] | None:
    """The path of the file that a blob made here is for, and the user."""
    path = written_path()
    if path is None:
        return None
    origin = tracing.current()
    return path, "" if origin is None else origin.user


def write_label(fd: int, file: tuple[str, str], sha256: bytes, is_small: bool = False) -> None:
    """
    Write a label beside the bytes; where the file system can't, or has no room for it, there is none.

    :param is_small: whether the bytes are so few that their digest is quickly computed again.
    """
    label = _encode(Label(*file, sha256))
    if is_small and 0 < len(label) - _IN_INODE_BYTES <= len(sha256) - _SHORT_DIGEST_BYTES:
        label = _encode(Label(*file, sha256[:_SHORT_DIGEST_BYTES]))
    with suppress(OSError):
        os.setxattr(fd, _ATTRIBUTE, label)


def read_label(path: str) -> Label | None:
    """
    Read the label of a blob's file; ``None`` without one.

    :raises OSError: the file can't be read.
    """
    try:
        return _decoder.decode(os.getxattr(path, _ATTRIBUTE, follow_symlinks=False))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    except OSError:
        os.lstat(path)
        return None
