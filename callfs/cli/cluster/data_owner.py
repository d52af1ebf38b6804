"""Drops root's privileges for work in a data directory, whose owner could replace any entry with a symlink."""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from callfs.runtime.durable_files import make_directories
from callfs.runtime.file_status import exists


def _find_owner(*paths: Path) -> os.stat_result | None:
    """If running as root, return the first of the paths, or else its nearest ancestor, that another user owns."""
    for path in paths if os.geteuid() == 0 else ():
        for each in (path, *path.parents):
            for follow_symlinks in (False, True):
                with suppress(FileNotFoundError):
                    if (entry := each.stat(follow_symlinks=follow_symlinks)).st_uid != 0:
                        return entry
    return None


def _groups(owner: os.stat_result) -> list[int]:
    try:
        user = pwd.getpwuid(owner.st_uid)
    except KeyError:
        return [owner.st_gid]
    return os.getgrouplist(user.pw_name, user.pw_gid)


@contextmanager
def acting_as_owner(*paths: Path) -> Iterator[None]:
    """If running as root, run the block as the user who controls the paths. They need not exist."""
    if (owner := _find_owner(*paths)) is None:
        yield
        return
    group, groups = os.getegid(), os.getgroups()
    try:
        os.setgroups(_groups(owner))
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def become_owner(directory: Path | None) -> None:
    """If running as root, permanently switch to the user who controls a directory."""
    if directory is not None and (owner := _find_owner(directory)) is not None:
        with suppress(FileNotFoundError):
            os.chdir(directory)
        os.setgroups(_groups(owner))
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)


def create_directory(path: Path, like: Path | None) -> None:
    """Create a missing directory for the user who controls its parent or, if that is root, ``like``."""
    if not exists(path):
        owner = _find_owner(like) if like is not None and _find_owner(path) is None else None
        with acting_as_owner(path):
            make_directories(path)
        if owner is not None:
            os.chown(path, owner.st_uid, owner.st_gid)
