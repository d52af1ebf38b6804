"""
The limits of a token, as documented in ``docs/reference/tokens.rst``.

A token narrows the permissions of the key that signed it. :mod:`callfs.auth.token_format` is its wire format, and
:mod:`callfs.web.tokens` decides which requests may use one.
"""

from typing import Literal

import msgspec

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.passive_types import is_passive

Op = Literal["read", "list", "create", "replace", "thumbnail", "delete"]

MAX_FILENAME_CHARACTERS = 255


class TokenLimits(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The validated claims of a token. Commands carry them in their principal, so the fields' names never change.

    :param path: a canonical path. With a trailing slash, it stands for the contents of a directory.
    :param expires_at: a timestamp, like ``not_before``.
    :param max_size: the maximum size of a written file in bytes.
    :param types: the lowercase media types and wildcards that a written file may have, or ``None`` for any.
    :param sub: the application's user, or empty if the token names none.
    :param max_age: the seconds for which a browser may reuse a file, or ``None`` to follow its stored header.
    :param filename: the name under which downloads are saved, or empty for each file's own.
    """

    path: str
    ops: tuple[Op, ...]
    expires_at: int
    not_before: int = 0
    max_size: int = 0
    types: tuple[str, ...] | None = None
    sub: str = ""
    max_age: int | None = None
    filename: str = ""

    def allows(self, op: Op, path: str) -> bool:
        """Return whether the token permits an operation on a canonical path."""
        if op not in self.ops:
            return False
        if not self.path.endswith("/"):
            return op != "list" and path == self.path
        if op == "list":
            path = paths.subtree_start(path)  # the directory itself can be listed, but is never a file
        return path.startswith(self.path)

    def check_permitted(self, path: str, *ops: Op) -> None:
        """Raise :class:`PermissionDenied` unless the token permits at least one of the operations on a path."""
        for op in ops:
            if self.allows(op, path):
                return
        covered = f"the contents of {self.path}"
        if "list" in ops and paths.subtree_start(path) == self.path:
            ops = ("list",)  # no other operation applies to the token's own directory
        if not self.path.endswith("/"):
            covered = f"the single file {self.path}"
            if path != self.path or "list" in ops:
                covered += "; the path of a token for a directory ends with a slash"
        allowed = ", ".join(self.ops)
        raise PermissionDenied(
            f"this request needs {' or '.join(ops)} on {path}, but the token allows only {allowed} on {covered}"
        )

    def accepts_type(self, content_type: str | None) -> bool:
        """Return whether a written file may have this ``Content-Type``."""
        if self.types is None:
            return True
        if content_type is None:
            return False
        media_type = content_type.partition(";")[0].strip(" \t").lower()
        if media_type in self.types and not media_type.endswith("/*"):
            return True
        wildcards = ("*/*", media_type.partition("/")[0] + "/*")
        return is_passive(content_type) and any(each in self.types for each in wildcards)
