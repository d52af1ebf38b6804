"""
Accepts ``append`` in place of ``write`` for an entry whose upload a command continues.

:mod:`callfs.fs.deliveries` decides which requests do so, and passes the entry's *stamp* as a precondition. Any
change to the entry outdates the stamp. A stamp never comes from a client.
"""

import hashlib

import msgspec

from callfs.metadata.decisions.tree.properties import property_names
from callfs.metadata.history.policy import SECOND
from callfs.model import Inode, Preconditions
from callfs.permissions import Access

MAX_EMPTY_TIME = 86_400 * SECOND
"""How long a key can reserve an empty file for content that has yet to arrive."""


def stamp_of(inode: Inode) -> str:
    """Return the stamp of an entry. Raft entries contain stamps, so this function must never change."""
    state: tuple[object, ...] = (inode.id, inode.path, inode.owner, inode.mode)
    if inode.is_directory:  # its times change with its entries
        headers = inode.headers or {}
        state += tuple((name, headers[name]) for name in sorted(property_names(headers)))
    else:
        state += (inode.content_id, inode.ctime, inode.mtime)
    return hashlib.sha256(msgspec.msgpack.encode(state)).hexdigest()[:32]


def continues_delivery(access: Access, preconditions: Preconditions) -> bool:
    """Return whether a command has the stamp of an entry, and its principal could still create that entry."""
    if preconditions.delivery is None or preconditions.delivery != stamp_of(access.inode):
        return False
    return Access.along(access.principal, access.chain[:-1]).may_create(access.inode.path)
