"""
Client-defined WebDAV properties, which are stored together with an inode's headers.

Property names have the form ``{namespace}name``, which is never a valid header name. Directories can have
properties too.
"""

from collections.abc import Mapping

from callfs.metadata import system_attributes
from callfs.model import Inode


def property_names(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the WebDAV properties among the stored headers."""
    return tuple(name for name in headers if name.startswith("{"))


def with_new_headers(old: Inode, headers: dict[str, str] | None) -> dict[str, str] | None:
    """Return a file's headers after an overwrite: those of the new content, and those that the inode keeps."""
    headers = system_attributes.of_content(headers)
    if not old.headers:
        return headers
    kept = {
        name: value
        for name, value in old.headers.items()
        if name.startswith("{") or name in system_attributes.KEPT_BY_OVERWRITE
    }
    return kept | (headers or {}) if kept else headers
