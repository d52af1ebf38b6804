"""
Retains deleted blobs while a backup runs. A backup snapshots the metadata first and copies the content later.

The backup creates and locks a hold directory inside the data directory. Blobs deleted in the meantime are moved
there. If a backup is killed, the next blob deletion or the next backup removes its hold directory.
"""

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from callfs.ids import is_blob_id
from callfs.runtime.file_status import lexists

_HOLD_DIRECTORY = "held"
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class BackupInProgress(Exception):
    """Another backup of this data directory is running."""


def hold_for_backup(root: str, path: str) -> bool:
    """
    Move a blob that is being deleted into the hold directory, if a backup is running.

    :return: whether the blob was moved. If not, the caller must unlink it.
    """
    directory = f"{root}/{_HOLD_DIRECTORY}"
    try:
        os.rename(path, held_path(root, os.path.basename(path)))
    except OSError:
        # Usually the hold directory does not exist. A full disk must not prevent the deletion either.
        return False
    if not _is_locked(directory):
        _remove(directory)
    return True


def held_path(root: str, blob_id: str) -> str:
    """Return the path of a blob that is retained."""
    return f"{root}/{_HOLD_DIRECTORY}/{blob_id}"


def is_holding(root: str) -> bool:
    """Return whether a backup is running, so that deleting a blob frees no space."""
    return _is_locked(f"{root}/{_HOLD_DIRECTORY}")


@contextmanager
def hold_deleted_blobs(root: Path) -> Iterator[Path]:
    """
    Retain deleted blobs for the duration of a ``with`` block.

    :return: the hold directory, in which blobs are named by their IDs.
    :raises BackupInProgress: another process already has a hold.
    :raises OSError: the directory cannot be created.
    """
    directory, new = root / _HOLD_DIRECTORY, root / f"{_HOLD_DIRECTORY}.new"
    if _is_locked(str(directory)):
        raise BackupInProgress(f"another backup of {root} is in progress")
    for leftover in (directory, new):
        _remove(leftover)
        if lexists(leftover):
            raise OSError(errno.ENOTEMPTY, "a backup needs this name; move it away", str(leftover))
    new.mkdir(mode=0o700)
    if os.geteuid() == 0:
        # The daemon must be able to move blobs into the directory.
        owner = root.stat()
        os.chown(new, owner.st_uid, owner.st_gid)
    lock = os.open(new, _DIRECTORY_FLAGS)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        new.rename(directory)
        yield directory
    finally:
        _remove(directory)
        os.close(lock)


def _remove(directory: str | Path) -> None:
    """Remove a hold directory with its blobs. Anything else with its name, or in it, is not CallFS's and stays."""
    with suppress(OSError):
        descriptor = os.open(directory, _DIRECTORY_FLAGS)
        try:
            for name in filter(is_blob_id, os.listdir(descriptor)):
                with suppress(OSError):
                    os.unlink(name, dir_fd=descriptor)
        finally:
            os.close(descriptor)
        os.rmdir(directory)


def _is_locked(directory: str) -> bool:
    with suppress(FileNotFoundError, NotADirectoryError):
        descriptor = os.open(directory, _DIRECTORY_FLAGS)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(descriptor)
    return False
