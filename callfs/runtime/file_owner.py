"""Detects when root writes among another user's files, and transfers the files it creates to that user."""

import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from callfs.runtime.file_status import exists, is_directory

if sys.platform != "win32":  # the file commands need copy_owner there
    import pwd


def foreign_owner_warning(paths: Iterable[Path], user_id: int | None = None) -> str | None:
    """
    Return a warning if root is about to create files among those of another user, who could not use them.

    :param paths: the files and directories that the process will write to. They need not exist.
    :param user_id: the writing user. Defaults to the effective user of this process.
    :return: the warning for the operator, or ``None`` if there is no problem.
    """
    if (os.geteuid() if user_id is None else user_id) != 0:
        return None
    for path in paths:
        try:
            owner = path.stat().st_uid
        except OSError:
            continue
        if owner != 0:
            user = _user_name(owner)
            return (
                f"this process runs as root, but {path} belongs to {user}, who can't use the files that root "
                f"creates there. If the daemon usually runs as {user}, stop this process, run 'chown -R {user}: "
                f"{path}', and try again as {user}"
            )
    return None


def copy_owner(path: Path, like: Path) -> None:
    """If running as root, give ``path`` the same owner and group as ``like``."""
    if sys.platform != "win32" and os.geteuid() == 0:
        owner = like.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def intended_owner(directory: Path) -> tuple[int, int] | None:
    """If running as root, return the user and group IDs of a directory, or of its nearest existing ancestor."""
    if os.geteuid() != 0:
        return None
    status = next(each for each in (directory, *directory.parents) if exists(each)).stat()
    return status.st_uid, status.st_gid


def is_readable_by_owner(path: Path | str, user_id: int) -> bool:
    """Return whether a file belongs to a user, who may read it."""
    with suppress(OSError):
        status = os.lstat(path)
        return status.st_uid == user_id and bool(status.st_mode & stat.S_IRUSR)
    return False


def unreadable_files(directory: Path, owner: tuple[int, int]) -> list[Path]:
    """
    Return the entries below a directory that a user cannot read. Only root can call this.

    The whole process has that user's rights meanwhile, so no other thread may work with files.
    """
    found = []
    for parent, directories, names, descriptor in os.fwalk(directory):
        with acting_as(*owner):
            for name in (*directories, *names):
                if not os.access(name, os.R_OK, dir_fd=descriptor, effective_ids=True):
                    found.append(Path(parent, name))
    return found


@contextmanager
def acting_as(user_id: int, group_id: int) -> Iterator[None]:
    """Give the whole process a user's rights for the ``with`` block. Only root can call this."""
    group, groups, own_groups = os.getegid(), os.getgroups(), [group_id]
    with suppress(KeyError):
        own_groups = os.getgrouplist(pwd.getpwuid(user_id).pw_name, group_id)
    try:
        os.setgroups(own_groups)
        os.setegid(group_id)
        os.seteuid(user_id)
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


@contextmanager
def preserve_ownership(paths: Iterable[Path]) -> Iterator[None]:
    """
    Transfer the files that root creates in the ``with`` block to the owner of the existing files.

    :param paths: files and directories. A file also covers the files whose names start with its name. A path or its
        ancestors may be missing, and a path may be a symlink to the actual location.
    """
    with ExitStack() as stack:
        for path in paths if os.geteuid() == 0 else ():
            stack.enter_context(_chown_on_exit(Path(os.path.realpath(path))))
        yield


@contextmanager
def _chown_on_exit(path: Path) -> Iterator[None]:
    """
    On exit, transfer root's files under ``path`` to the owner of the nearest existing directory.

    For a directory, this covers everything in it. For a file or a missing path, it covers only the entry itself and
    new entries whose names start with its name.
    """
    nearest = next(each for each in (path, *path.parents) if is_directory(each))
    is_owned_by_root = exists(path) and path.stat().st_uid == 0
    # Read both the owner and the entries through this descriptor, because the user could swap in symlinks.
    directory = os.open(nearest, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        owner = os.fstat(directory)
        prefix = "" if nearest == path else path.relative_to(nearest).parts[0]
        # The file itself belongs to the user now, but root may replace it.
        before = set(os.listdir(directory) if prefix else ()) - {prefix}
        try:
            yield
        finally:
            if owner.st_uid != 0 and not is_owned_by_root:
                os.lseek(directory, 0, os.SEEK_SET)  # until a rewind, btrfs omits entries created since the open
                names = [name for name in os.listdir(directory) if name.startswith(prefix) and name not in before]
                _chown_trees(directory, names, owner)
    finally:
        os.close(directory)


def _chown_trees(directory: int, names: list[str], owner: os.stat_result) -> None:
    _chown_entries(directory, names, owner)
    for name in names:
        with suppress(FileNotFoundError):
            if stat.S_ISDIR(os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode):
                for _, directories, files, descriptor in os.fwalk(name, dir_fd=directory):
                    _chown_entries(descriptor, [*directories, *files], owner)


def _chown_entries(directory: int, names: Iterable[str], owner: os.stat_result) -> None:
    for name in names:
        # A running daemon may remove files concurrently.
        with suppress(FileNotFoundError):
            if os.stat(name, dir_fd=directory, follow_symlinks=False).st_uid == 0:
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)


def _user_name(user_id: int) -> str:
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)
