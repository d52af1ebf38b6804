"""Conversion between the rows of the SQLite store and frozen values."""

from collections.abc import Sequence
from typing import Any

from callfs.metadata.sql.rows import inode_values as columns_of_inode
from callfs.metadata.sql.rows import unpack_id
from callfs.model import REMOVED_INODE_ID, ROOT_INODE_ID, Inode

_ID_LENGTH = 32


def pack_id(text: str) -> bytes | str:
    """Return the stored form of an ID: 16 bytes for 32 hex digits, and any other string unchanged."""
    if len(text) == _ID_LENGTH:
        try:
            data = bytes.fromhex(text)
        except ValueError:
            return text
        if data.hex() == text:
            return data
    return text


ROOT = pack_id(ROOT_INODE_ID)
REMOVED = pack_id(REMOVED_INODE_ID)
"""The directory of removed trees. No path leads to it, and like the root it is its own parent."""


def inode_values(inode: Inode) -> tuple[Any, ...]:
    """Return an inode's columns without its blob, in the order of ``sql.statements.ADD_INODE`` (ID last)."""
    return columns_of_inode(inode, pack_id)


def with_inode_id(row: Sequence[Any]) -> Sequence[Any]:
    """Unpack the inode ID in the second column of a link row, as ``sql.rows`` expects."""
    return (row[0], unpack_id(row[1]), *row[2:])
