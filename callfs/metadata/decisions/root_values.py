"""
Store-wide values in the root inode's headers.

Before rules version 3, these included all WebDAV locks and copy markers. They are still read while a Raft cluster
has older nodes, when older log entries are replayed, and when they are converted to records.
"""

from collections.abc import Mapping

import msgspec

from callfs.metadata.commands import WriteLock
from callfs.metadata.decisions.effects import ChangeInode
from callfs.model import Inode

LOCKS = "locks"
COPIES = "copies"

_decode_locks = msgspec.json.Decoder(tuple[WriteLock, ...]).decode
_decode_copies = msgspec.json.Decoder(dict[str, int]).decode


def set_root_value(root: Inode, name: str, text: str, at: int) -> ChangeInode:
    """Return the effect that stores a store-wide value in the root's headers. An empty ``text`` deletes it."""
    others = {other: value for other, value in (root.headers or {}).items() if other != name}
    headers = others | ({name: text} if text else {})
    return ChangeInode(
        msgspec.structs.replace(root, headers=headers or None, ctime=at, generation=root.generation + 1)
    )


def needs_conversion(root: Inode) -> bool:
    """Return whether the root holds values that format 3 stores as records."""
    return root.headers is not None and (LOCKS in root.headers or COPIES in root.headers)


def locks_in(root: Inode, at: int) -> tuple[WriteLock, ...]:
    """Return the locks that have not expired at ``at``."""
    text = (root.headers or {}).get(LOCKS)
    return () if text is None else tuple(lock for lock in _decode_locks(text) if lock.ends_at > at)


def copies_in(root: Inode) -> Mapping[str, int]:
    """Return the directory IDs of in-progress copies, each mapped to the time at which it counts as abandoned."""
    text = (root.headers or {}).get(COPIES)
    return {} if text is None else _decode_copies(text)
