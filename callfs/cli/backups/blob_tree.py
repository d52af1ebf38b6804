"""A tree of blobs, laid out as ``<2>/<id>`` like a data directory and filled with hard links or else copies."""

from __future__ import annotations

import ctypes
import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from callfs.ids import is_blob_id
from callfs.runtime.file_owner import copy_owner

_COPY_SUFFIX = ".copy"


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
        return self.directory / blob_id[-2:] / blob_id

    def ids(self) -> Iterator[str]:
        """Yield the IDs of all blobs in the tree, one subdirectory at a time."""
        with suppress(FileNotFoundError):
            for shard in sorted(os.listdir(self.directory)):
                with suppress(FileNotFoundError, NotADirectoryError):
                    yield from filter(is_blob_id, os.listdir(self.directory / shard))

    def has(self, blob_id: str, size: int) -> bool:
        """Return whether a blob exists and has the given size."""
        try:
            return os.lstat(self.path(blob_id)).st_size == size
        except FileNotFoundError:
            return False

    def add(self, blob_id: str, sources: Iterable[Path], size: int | None = None) -> bool:
        """
        Add a blob from the first source that exists, unless the tree already has it.

        :param size: the required size. A blob of a different size is replaced if a source has the right size.
        :return: whether the tree now has the blob.
        :raises OSError: a disk operation failed.
        """
        target = self.path(blob_id)
        if target.exists() if size is None else self.has(blob_id, size):
            return True
        if blob_id[-2:] not in self._created:
            for directory in (self.directory, target.parent):
                if not directory.exists():
                    directory.mkdir(mode=0o700, parents=True)
                    copy_owner(directory, directory.parent)
            self._created.add(blob_id[-2:])
        return any(_link_or_copy(source, target, size) for source in sources)

    def repair(self, blob_id: str, source: Path, sha256: bytes) -> None:
        """Replace a blob that has the wrong checksum with ``source``, if ``source`` has the right one."""
        if not _has_content(self.path(blob_id), sha256) and _has_content(source, sha256):
            _copy(source, self.path(blob_id))


def _has_content(path: Path, sha256: bytes) -> bool:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").digest() == sha256
    except OSError:
        # Treat an unreadable blob as lost.
        return False


def _link_or_copy(source: Path, target: Path, size: int | None) -> bool:
    try:
        if size is not None and os.lstat(source).st_size != size:
            return False
        try:
            os.link(source, target, follow_symlinks=False)
        except FileNotFoundError:
            raise
        except OSError:
            # The source is on another disk or owned by another user, the file system has no hard links, or the
            # target exists with the wrong size.
            _copy(source, target)
    except FileNotFoundError:
        return False
    return True


def _copy(source: Path, target: Path) -> None:
    """Copy a blob under a temporary name, so that an interrupted copy never has the blob's name."""
    temporary = target.with_name(target.name + _COPY_SUFFIX)
    # An existing entry with this name could be a link, which the copy would follow.
    temporary.unlink(missing_ok=True)
    shutil.copy2(source, temporary, follow_symlinks=False)
    if os.geteuid() == 0:
        owner = os.lstat(source)
        os.chown(temporary, owner.st_uid, owner.st_gid)
    temporary.rename(target)


def sync_disk(directory: Path) -> None:
    """
    Flush the whole file system that contains a directory to stable storage.

    :raises OSError: some data could not be written.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            error = ctypes.get_errno()
            raise OSError(error, os.strerror(error), str(directory))
    finally:
        os.close(descriptor)
