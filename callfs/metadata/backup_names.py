"""
The guesses that recognize an editor's files by name. They are frozen: never extend them.

Emacs keeps its backup, so only the name distinguishes its save from log rotation. All other saves are recognized by
:mod:`callfs.metadata.vacancies`.
"""

import re

from callfs import paths

_BACKUP_NAME = re.compile(r"(?:~|\.(?:bak|old|orig|tmp|sb-[\w-]+))\Z", re.IGNORECASE)
_TEMPORARY_NAME = re.compile(r"\A[.~]|\A[0-9A-F]{8}\Z|\.(?:tmp|new)\Z", re.IGNORECASE)


def is_temporary_name(name: str) -> bool:
    """Return whether a name is one that editors give their temporary files."""
    return _TEMPORARY_NAME.search(name) is not None


def becomes_backup(source: str, destination: str) -> bool:
    """Return whether a move gives a file the name of a backup in the same directory."""
    return paths.parent(destination) == paths.parent(source) and _BACKUP_NAME.search(destination) is not None


def is_backup_of(path: str, original: str) -> bool:
    """Return whether ``path`` adds a backup suffix to the original's name, or replaces its extension with one."""
    has_same_stem = stem(path) == stem(original) and not is_temporary_name(paths.name(original))
    return (path.startswith(original) or has_same_stem) and _BACKUP_NAME.search(path) is not None


def stem(path: str) -> str:
    """Return the name at the end of a path without its extension."""
    name = paths.name(path)
    return name.rpartition(".")[0] or name
