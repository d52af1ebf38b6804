"""Builds server paths from untrusted names. The rules are those of the server, which the client cannot import."""

import re

from callfs.client.arguments import ServerPath, path_text
from callfs.client.errors import InvalidPath

_MAX_NAME_BYTES = 255
_FORBIDDEN = r"[/\\\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]"


def safe_join(directory: ServerPath, *names: str) -> str:
    """
    Append untrusted names to a directory's path. The result is always below that directory.

    In a path that is built by formatting, an empty name means the directory itself, and a slash adds a level.
    Pass the result to the client as it is. In a URL, it needs percent-encoding.

    :param directory: a trusted path, which is not checked.
    :param names: one segment each, such as a customer's ID and the name of an uploaded file.
    :raises InvalidPath: a name is empty, ``.`` or ``..``, contains a slash, or is one that the server refuses.
    """
    for name in names:
        check_name(name)
    return "/".join((path_text(directory).rstrip("/"), *names)) or "/"


def check_name(name: str) -> None:
    """Raise :class:`InvalidPath` unless the server takes a name for exactly one segment."""
    if not isinstance(name, str):
        raise TypeError(f"a name must be a string, not {type(name).__name__}")
    if name in ("", ".", ".."):
        raise InvalidPath(f"{name!r} cannot be the name of a file or directory", status=400)
    if len(name.encode(errors="replace")) > _MAX_NAME_BYTES:
        raise InvalidPath(f"the name {name[:40]!r}... is longer than {_MAX_NAME_BYTES} bytes", status=400)
    if found := re.search(_FORBIDDEN, name):
        raise InvalidPath(f"the name {name!r} must not contain {found[0]!r}", status=400)
