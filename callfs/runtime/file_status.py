"""
Tests for the presence of files, which never take an error for absence.

The standard library's tests and ``Path.glob`` hide every error, so an intact store behind a denied directory or a
failing disk would look like a new one. Here, only ``ENOENT`` and ``ENOTDIR`` mean that a path is missing. Every
function raises :class:`OSError` for any other failure.
"""

import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path

type _Name = str | os.PathLike[str]

_MISSING = (FileNotFoundError, NotADirectoryError)


def exists(path: _Name) -> bool:
    """Return whether a path leads to a file of any type."""
    return _mode(path) is not None


def lexists(path: _Name) -> bool:
    """Return whether a path names an entry, which may be a broken symbolic link."""
    return _mode(path, follow_symlinks=False) is not None


def is_directory(path: _Name) -> bool:
    """Return whether a path leads to a directory."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: _Name) -> bool:
    """Return whether a path leads to a regular file."""
    return stat.S_ISREG(_mode(path) or 0)


def is_socket(path: _Name) -> bool:
    """Return whether a path leads to a socket."""
    return stat.S_ISSOCK(_mode(path) or 0)


def is_symlink(path: _Name) -> bool:
    """Return whether a path names a symbolic link."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return the sorted paths below a directory that match a pattern such as ``blobs/??``, which has no ``**``."""
    first, _, rest = pattern.partition("/")
    try:
        names = os.listdir(directory)
    except _MISSING:
        return []
    found = [directory / name for name in sorted(names) if fnmatchcase(name, first)]
    return [path for each in found for path in matching(each, rest)] if rest else found


def _mode(path: _Name, *, follow_symlinks: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except _MISSING:
        return None
    except PermissionError as error:
        # The path itself may not exist. The cause is the deepest directory above it that can still be examined.
        error.filename = next((str(each) for each in Path(path).parents if os.access(each, os.F_OK)), path)
        raise
