"""Creates directories and small files durably. Everything in this module blocks."""

import contextlib
import errno
import os
from pathlib import Path

from callfs.runtime.file_status import exists
from callfs.runtime.mounts import file_system_type
from callfs.runtime.portable import local_os

_DIRECTORY_FLAGS = os.O_RDONLY | local_os.O_DIRECTORY | local_os.O_NOFOLLOW | local_os.O_CLOEXEC


def sync_directory(path: str) -> None:
    """
    Sync a directory's entries to stable storage.

    :raises OSError: the directory cannot be opened, it is a symlink, or the disk failed. If the file system does
        not support directory fsync, the message names the file system.
    """
    fd = local_os.open(path, _DIRECTORY_FLAGS)
    try:
        local_os.fsync(fd)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        text = f"the file system ({file_system_type(path)}) does not support fsync on directories"
        raise OSError(error.errno, text, path) from error
    finally:
        os.close(fd)


def make_directory(path: str) -> bool:
    """
    Create a directory with mode 0700, regardless of the umask. An existing directory is left unchanged.

    :return: whether the directory was created. If so, the caller must call :func:`sync_directory` on its parent.
    """
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:
        return False
    os.chmod(path, 0o700)
    return True


def make_directories(directory: Path) -> None:
    """
    Create a directory and its parents durably.

    An existing directory is synced too, because a process may have been killed just after creating it.

    :raises OSError: the file system reported an error.
    """
    directory = directory.absolute()
    missing = [path for path in directory.parents if not exists(path)]
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in (directory, *missing):
        sync_directory(os.path.realpath(path.parent))


def sync_path(path: Path) -> None:
    """Sync a file, or a directory's entries, to stable storage."""
    fd = local_os.open(path, os.O_RDONLY | local_os.O_CLOEXEC)
    try:
        local_os.fsync(fd)
    finally:
        os.close(fd)


def replace_durably(path: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """
    Replace a small file atomically. A crash leaves the old or the new content; on return the new one is durable.

    :param owner: the user and group IDs of the new file. They default to those of this process.
    :raises OSError: the file system reported an error.
    """
    temporary = path.with_name(path.name + ".new")
    with contextlib.suppress(FileNotFoundError):
        temporary.unlink()
    fd = local_os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | local_os.O_CLOEXEC, 0o600)
    with open(fd, "wb") as file:
        if owner is not None:
            os.fchown(fd, *owner)
        local_os.fchmod(fd, mode)
        file.write(data)
        file.flush()
        os.fsync(fd)
    local_os.rename(temporary, path)
    sync_directory(str(path.parent))
