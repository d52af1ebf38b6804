"""
Client-defined WebDAV properties, which are stored together with an inode's headers.

Property names have the form ``{namespace}name``, which is never a valid header name. Directories can have
properties too.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from callfs.metadata.decisions.effects import ChangeInode
from callfs.model import Inode


def property_names(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the WebDAV properties among the stored headers."""
    return tuple(name for name in headers if name.startswith("{"))


def with_new_headers(old: Inode, headers: dict[str, str] | None) -> dict[str, str] | None:
    """Return a file's headers after an overwrite: the new content's headers plus the file's existing properties."""
    if not old.headers or not (names := property_names(old.headers)):
        return headers
    return {name: old.headers[name] for name in names} | (headers or {})


def set_root_value(root: Inode, name: str, text: str, at: int) -> ChangeInode:
    """Return the effect that stores a store-wide value in the root's headers. An empty ``text`` deletes it."""
    others = {other: value for other, value in (root.headers or {}).items() if other != name}
    headers = others | ({name: text} if text else {})
    return ChangeInode(
        msgspec.structs.replace(root, headers=headers or None, ctime=at, generation=root.generation + 1)
    )
