"""Fills a tree of blobs, ``<2>/<id>`` as in a root folder, with hard links where possible, else with copies."""

from __future__ import annotations

import ctypes
import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from callfs.ids import is_blob_id
from callfs.runtime.file_owner import give_owner

_COPY_ENDING = ".copy"


class BlobTree:
    """
    A folder with blobs. Its methods block.

    :param folder: made when the first blob comes.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._made: set[str] = set()

    def path(self, blob_id: str) -> Path:
        """Where a blob is, or would be."""
        return self.folder / blob_id[-2:] / blob_id

    def ids(self) -> Iterator[str]:
        """The ids of all blobs that are there, one folder after the other."""
        with suppress(FileNotFoundError):
            for shard in sorted(os.listdir(self.folder)):
                with suppress(FileNotFoundError, NotADirectoryError):
                    yield from filter(is_blob_id, os.listdir(self.folder / shard))

    def has(self, blob_id: str, size: int) -> bool:
        """Whether a blob is there and has this size."""
        try:
            return os.lstat(self.path(blob_id)).st_size == size
        except FileNotFoundError:
            return False

    def take(self, blob_id: str, sources: Iterable[Path], size: int | None = None) -> bool:
        """
        Take a blob over from the first of the files that is there, unless it is here already.

        :param size: that it has to have; one of another size is replaced when there is a right one.
        :return: whether the blob is there now.
        :raises OSError: as the disk says.
        """
        target = self.path(blob_id)
        if target.exists() if size is None else self.has(blob_id, size):
            return True
        if blob_id[-2:] not in self._made:
            for folder in (self.folder, target.parent):
                if not folder.exists():
                    folder.mkdir(mode=0o700, parents=True)
                    give_owner(folder, folder.parent)
            self._made.add(blob_id[-2:])
        return any(_taken(source, target, size) for source in sources)

    def mend(self, blob_id: str, source: Path, sha256: bytes) -> None:
        """Replace a blob that has other content than it should by a file, if that has it."""
        if not _has_content(self.path(blob_id), sha256) and _has_content(source, sha256):
            _copy(source, self.path(blob_id))


def _has_content(path: Path, sha256: bytes) -> bool:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").digest() == sha256
    except OSError:
        # What can't be read is as good as lost.
        return False


def _taken(source: Path, target: Path, size: int | None) -> bool:
    try:
        if size is not None and os.lstat(source).st_size != size:
            return False
        try:
            os.link(source, target, follow_symlinks=False)
        except FileNotFoundError:
            raise
        except OSError:
            # Another disk, one that knows no hard links, another user's file, or a blob of the wrong size.
            _copy(source, target)
    except FileNotFoundError:
        return False
    return True


def _copy(source: Path, target: Path) -> None:
    """A copy that was cut off never has the blob's name."""
    unfinished = target.with_name(target.name + _COPY_ENDING)
    # What has this name may be a link, which the copy would follow.
    unfinished.unlink(missing_ok=True)
    shutil.copy2(source, unfinished, follow_symlinks=False)
    if os.geteuid() == 0:
        owner = os.lstat(source)
        os.chown(unfinished, owner.st_uid, owner.st_gid)
    unfinished.rename(target)


def sync_disk(folder: Path) -> None:
    """
    Bring all that was written to the disk of a folder to stable storage.

    :raises OSError: something couldn't be written.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            error = ctypes.get_errno()
            raise OSError(error, os.strerror(error), str(folder))
    finally:
        os.close(descriptor)
