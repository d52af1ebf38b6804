"""Interprets the local paths of a command line. On Windows, that includes work that POSIX leaves to the shell."""

__lazy_modules__ = ["glob"]

import glob
import os
from collections.abc import Iterable

from callfs.cli.files.remote_paths import is_pattern
from callfs.runtime.portable import WINDOWS


def local_argument(text: str) -> str:
    """Return a local path with slashes as its separators, and with the home directory in place of ``~``."""
    if not WINDOWS:
        return text
    first, slash, rest = text.replace("\\", "/").partition("/")
    return (os.path.expanduser(first).replace("\\", "/") if first == "~" else first) + slash + rest


def local_sources(arguments: Iterable[str]) -> tuple[str, ...]:
    """Return the paths that arguments with ``*`` and ``?`` stand for. Each pattern must have a match."""
    paths = []
    for text in map(local_argument, arguments):
        if not (WINDOWS and is_pattern(text.removeprefix("//?/"))):
            paths.append(text)
            continue
        # Brackets are common in names, and no program on Windows takes them for a pattern.
        matches = glob.glob(text.replace("[", "[[]"), include_hidden=True)
        if not matches:
            raise FileNotFoundError(f"no match for {text}")
        paths += sorted(each.replace("\\", "/") for each in matches)
    return tuple(paths)
