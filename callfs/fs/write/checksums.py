"""
The SHA-1 and MD5 checksums that ownCloud clients use to compare files.

They are stored with a file's headers, which every write replaces. They therefore never outlive the content.
"""

from __future__ import annotations

from collections.abc import Mapping

from callfs.backends.interfaces import Hasher
from callfs.model import Inode

ALGORITHMS = ("sha1", "md5")
"""Both are needed: rclone sends a file's SHA-1, but compares MD5."""

_HEADER = "oc-checksum"


def as_header(hashers: Mapping[str, Hasher]) -> dict[str, str]:
    """Return the stored header for content that was fed to a hasher for each of :data:`ALGORITHMS`."""
    return {_HEADER: " ".join(f"{name.upper()}:{hashers[name].digest().hex()}" for name in ALGORITHMS)}


def checksums_of(inode: Inode) -> str | None:
    """Return a file's checksums as ``SHA1:hex MD5:hex``, or ``None`` if its writer did not request them."""
    return inode.headers.get(_HEADER) if inode.headers else None
