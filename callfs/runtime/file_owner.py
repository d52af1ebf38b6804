"""Notices root among the files of another user, and gives that user what root has made."""

from __future__ import annotations

import os
import pwd
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path


def foreign_owner_warning(paths: Iterable[Path], user_id: int | None = None) -> str | None:
    """
    Warn where root is about to make files among those of another user, who then couldn't use them.

    :param paths: files and folders that the process is going to write to; they may be missing.
    :param user_id: who writes; by default the user of this process.
    :return: what to tell the operator; ``None`` where all is well.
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
                f"this process runs as root, but {path} belongs to {user}, who can't use what root makes there. If "
                f"the daemon usually runs as {user}: stop this process, run 'chown -R {user}: {path}', and do it "
                f"again as {user}"
            )
    return None


def give_owner(path: Path, like: Path) -> None:
    """Give what root has just made to the user and the group that another file or folder belongs to."""
    if os.geteuid() == 0:
        owner = like.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


@contextmanager
def owner_kept(paths: Iterable[Path]) -> Iterator[None]:
    """
    Have what root makes within the block belong to the user whose files are there.

    :param paths: files, each with those whose names begin with its own, and folders. They may be missing, as may be
        folders above them, or be links to where the data are.
    """
    with ExitStack() as stack:
        for path in paths if os.geteuid() == 0 else ():
            stack.enter_context(_handed_over(Path(os.path.realpath(path))))
        yield


@contextmanager
def _handed_over(path: Path) -> Iterator[None]:
    """Give a folder's owner all that is in it; of a file, or a missing path, only what is new and named like it."""
    nearest = next(each for each in (path, *path.parents) if each.is_dir())
    is_roots = path.exists() and path.stat().st_uid == 0
    # Owner and content come from this one descriptor: the user could put links in the way meanwhile.
    folder = os.open(nearest, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        owner = os.fstat(folder)
        prefix = "" if nearest == path else path.relative_to(nearest).parts[0]
        # The file itself is the user's now, but may be replaced.
        before = set(os.listdir(folder) if prefix else ()) - {prefix}
        try:
            yield
        finally:
            if owner.st_uid != 0 and not is_roots:
                names = [name for name in os.listdir(folder) if name.startswith(prefix) and name not in before]
                _give_trees(folder, names, owner)
    finally:
        os.close(folder)


def _give_trees(folder: int, names: list[str], owner: os.stat_result) -> None:
    _give(folder, names, owner)
    for name in names:
        with suppress(FileNotFoundError):
            if stat.S_ISDIR(os.stat(name, dir_fd=folder, follow_symlinks=False).st_mode):
                for _, folders, files, descriptor in os.fwalk(name, dir_fd=folder):
                    _give(descriptor, [*folders, *files], owner)


def _give(folder: int, names: Iterable[str], owner: os.stat_result) -> None:
    for name in names:
        # A daemon may run, and remove files.
        with suppress(FileNotFoundError):
            if os.stat(name, dir_fd=folder, follow_symlinks=False).st_uid == 0:
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)


def _user_name(user_id: int) -> str:
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)
