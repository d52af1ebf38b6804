"""Validates the arguments of the client's methods and converts them to the API's format."""

import os
import re
from collections.abc import Iterable
from datetime import datetime

ServerPath = str | os.PathLike[str]
"""A path on the server, such as ``"/docs/report.pdf"`` or a :class:`pathlib.PurePosixPath`."""

_OCTAL_MODE = re.compile(r"[0-7]{3,4}")


def path_text(path: ServerPath) -> str:
    """Return a server path as a string that starts with a slash."""
    text: object = os.fspath(path) if isinstance(path, os.PathLike) else path
    if not isinstance(text, str):
        raise TypeError(f"a path must be a string or a path object, not {type(text).__name__}")
    return "/" + text.lstrip("/")


def mode_text(mode: int | str) -> str:
    """Return permission bits as four octal digits."""
    if isinstance(mode, str) and _OCTAL_MODE.fullmatch(mode):
        return mode.zfill(4)
    if not isinstance(mode, int) or isinstance(mode, bool) or not 0 <= mode <= 0o7777:
        raise ValueError(f"mode {mode!r} is invalid; use permission bits such as 0o600 or '0600'")
    if mode > 0o777 and re.fullmatch(r"[0-7]{3}", str(mode)):
        raise ValueError(f"mode {mode} is a decimal number and means 0o{mode:o}; write 0o{mode} or '0{mode}'")
    return f"{mode:04o}"


def time_text(when: datetime, name: str = "mtime") -> str:
    """Return a time in RFC 3339 format."""
    if not isinstance(when, datetime):
        raise TypeError(f"{name} must be a datetime, not {type(when).__name__}")
    if when.utcoffset() is None:
        raise ValueError(f"{name} has no time zone; use datetime.now(UTC) or call astimezone() on it")
    return when.isoformat()


def kinds_list(kinds: Iterable[str]) -> list[str]:
    """Return the kinds of a filter for changes. A string is one kind, not its letters."""
    return [kinds] if isinstance(kinds, str) else list(kinds)
