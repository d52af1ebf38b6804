"""A tree of blobs, laid out as ``<2>/<id>`` like a data directory and filled with hard links or else copies."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from callfs.backends.localfs.system_calls import READ_FLAGS
from callfs.ids import is_blob_id
from callfs.model import BlobRef, Shard
from callfs.runtime.file_owner import copy_owner

_COPY_SUFFIX = ".copy"
_DAMAGED_SUFFIX = ".damaged"
_READ_BYTES = 1 << 16
_HEX_DIGEST = re.compile(r"[0-9a-f]{64}")


class Digest(NamedTuple):
    """A blob of a cluster backup, whose ID is its SHA-256 in hex."""

    id: str
    sha256: bytes


def by_digest(blob: BlobRef | Shard) -> Digest:
    """Return the blob under which a cluster backup stores a copy or shard."""
    return Digest(blob.sha256.hex(), blob.sha256)


class BlobTree:
    """
    A directory of blobs. Its methods block.

    :param directory: the top of the tree. It is created when the first blob is added.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._created: set[str] = set()

    def path(self, blob_id: str) -> Path:
        """Return the path of a blob, whether or not it exists."""
        return Path(self.location(blob_id))

    def location(self, blob_id: str) -> str:
        """Return :meth:`path` as a string. Building a ``Path`` costs more than a system call on a small blob."""
        return f"{self.directory}/{blob_id[-2:]}/{blob_id}"

    def names(self, after: str = "") -> Iterator[str]:
        """Yield the IDs and digests of the blobs that follow ``after``, by subdirectory and then by name."""
        with suppress(FileNotFoundError):
            for shard in sorted(each for each in os.listdir(self.directory) if each >= after[-2:]):
                with suppress(FileNotFoundError, NotADirectoryError):
                    for name in sorted(os.listdir(self.directory / shard)):
                        is_blob = name.endswith(shard) and (is_blob_id(name) or _HEX_DIGEST.fullmatch(name))
                        if is_blob and (shard, name) > (after[-2:], after):
                            yield name

    def ids(self, after: str = "") -> Iterator[str]:
        """Yield the IDs of the blobs that are named by ID."""
        return filter(is_blob_id, self.names(after))

    def digests(self) -> Iterator[Digest]:
        """Yield the blobs that are named by digest."""
        return (Digest(name, bytes.fromhex(name)) for name in self.names() if not is_blob_id(name))

    def has(self, blob_id: str, size: int) -> bool:
        """Return whether a blob is a regular file with the given size."""
        try:
            status = os.lstat(self.location(blob_id))
        except OSError:
            return False
        return status.st_size == size and stat.S_ISREG(status.st_mode)

    def describe_loss(self, blob_id: str) -> str:
        """Describe a blob that is not intact, including the location of any damaged content."""
        for path in (self.path(blob_id), self.path(blob_id).with_suffix(_DAMAGED_SUFFIX)):
            if os.path.lexists(path):
                return f"damaged ({path})"
        return "missing"

    def add_verified(self, blob: BlobRef | Digest, sources: Iterable[Path]) -> Path | None:
        """
        Add or replace a blob, using the first source that has the right size and SHA-256.

        The checksum is computed from the new link or copy, so it also detects damage done while copying.

        :return: the source that was used, or ``None`` if there is no intact one. The tree is then unchanged.
        :raises OSError: the blob cannot be written.
        """
        for source in sources:
            if temporary := self._stage(blob.id, source):
                if is_intact(temporary, blob):
                    temporary.rename(self.path(blob.id))
                    return source
                temporary.unlink()
        return None

    def add_unverified(self, blob_id: str, sources: Iterable[Path | str], *, damaged: bool = False) -> None:
        """
        Add a blob from the first readable source, unless the tree already has it.

        :param damaged: whether the content is known to be damaged. It is then stored under another name, so that it
            can be salvaged manually but is never mistaken for the blob.
        :raises OSError: the blob cannot be written.
        """
        target = self.location(blob_id) + (_DAMAGED_SUFFIX if damaged else "")
        if not os.path.lexists(target):
            for source in filter(os.path.isfile, sources):
                if not damaged and self.link(blob_id, source):
                    return
                if temporary := self._stage(blob_id, Path(source)):
                    temporary.rename(target)
                    return

    def link(self, blob_id: str, source: Path | str) -> bool:
        """Add a new blob as a hard link, and return whether that was possible."""
        self._make_directory(blob_id)
        try:
            os.link(source, self.location(blob_id), follow_symlinks=False)
        except OSError:
            return False
        return True

    def adopt(self, blob: BlobRef | Digest, source: Path | str) -> bool:
        """Move a file on the same disk here if it has the content of a blob, and return whether it has."""
        if not is_intact(source, blob):
            return False
        self._make_directory(blob.id)
        os.rename(source, self.location(blob.id))
        return True

    def move_from(self, other: BlobTree, blob_id: str) -> bool:
        """Move a verified blob here from another tree on the same disk, and return whether that tree had it."""
        if not other.path(blob_id).exists():
            return False
        self._make_directory(blob_id)
        other.path(blob_id).rename(self.path(blob_id))
        return True

    @contextmanager
    def creating(self, blob_id: str) -> Iterator[BinaryIO]:
        """Open a temporary file for a blob. It is removed after the block, unless it was adopted."""
        self._make_directory(blob_id)
        temporary = self.path(blob_id).with_suffix(_COPY_SUFFIX)
        temporary.unlink(missing_ok=True)
        try:
            with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                copy_owner(temporary, temporary.parent)
                yield file
        finally:
            temporary.unlink(missing_ok=True)

    def _stage(self, blob_id: str, source: Path) -> Path | None:
        """Link or copy a source to a temporary name and return it, or ``None`` if the source is unreadable."""
        if not os.path.isfile(source):
            return None
        self._make_directory(blob_id)
        temporary = self.path(blob_id).with_suffix(_COPY_SUFFIX)
        # An existing entry with this name could be a link, which the copy would follow.
        temporary.unlink(missing_ok=True)
        try:
            _link_or_copy(source, temporary)
        except OSError:
            temporary.unlink(missing_ok=True)
            # A bad sector in one source must not stop the command, but a failure of the target must.
            if _sha256(source) is not None:
                raise
            return None
        return temporary

    def _make_directory(self, blob_id: str) -> None:
        if blob_id[-2:] not in self._created:
            for directory in (self.directory, self.path(blob_id).parent):
                with suppress(FileExistsError):
                    directory.mkdir(mode=0o700, parents=True)
                    copy_owner(directory, directory.parent)
            self._created.add(blob_id[-2:])


def is_intact(path: Path | str, blob: BlobRef | Digest) -> bool:
    """Return whether a file is readable and has the content of a blob."""
    return _sha256(path) == blob.sha256


def _sha256(path: Path | str) -> bytes | None:
    """Return the digest of a regular file, or ``None`` if there is none or it cannot be read."""
    with suppress(OSError):
        descriptor = os.open(path, READ_FLAGS)
        try:
            if stat.S_ISREG(os.fstat(descriptor).st_mode):
                hasher = hashlib.sha256()
                while chunk := os.read(descriptor, _READ_BYTES):
                    hasher.update(chunk)
                return hasher.digest()
        finally:
            os.close(descriptor)
    return None


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        # The source is on another disk or owned by another user, or the file system has no hard links.
        shutil.copy2(source, target, follow_symlinks=False)
        if os.geteuid() == 0:
            owner = os.lstat(source)
            os.chown(target, owner.st_uid, owner.st_gid, follow_symlinks=False)
