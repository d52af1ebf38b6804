"""
System attributes: entries of ``Inode.headers`` whose names start with a colon.

No header can have such a name, so clients can neither set nor read them as headers.
"""

from __future__ import annotations

from collections.abc import Mapping

LOCKED = ":locked"
"""A timestamp by which all locks on the inode have expired. An inode without it has no locks."""

_OF_INODE = (LOCKED,)
"""The attributes that belong to an inode rather than to its content. Only decisions set them."""


def has_any(headers: Mapping[str, str] | None) -> bool:
    """Return whether stored headers include a system attribute."""
    return headers is not None and any(name.startswith(":") for name in headers)


def belongs_to_inode(name: str) -> bool:
    """Return whether an attribute survives an overwrite and is left out of a copy."""
    return name in _OF_INODE


def of_content(headers: dict[str, str] | None) -> dict[str, str] | None:
    """Return the stored headers without the attributes that belong to the inode."""
    if not headers or headers.keys().isdisjoint(_OF_INODE):
        return headers
    return {name: value for name, value in headers.items() if name not in _OF_INODE} or None
