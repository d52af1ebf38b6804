"""
Tracks in-progress directory copies, so that a dead node's leftovers can be distinguished from user directories.

The records are stored as one value in the root inode's headers, like WebDAV locks. They are few and short, and
exports, imports and snapshots include them automatically.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from callfs import paths
from callfs.metadata.commands import NoteCopy
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.properties import set_root_value
from callfs.model import Inode

COPIES = "copies"
"""The key in the root inode's headers that holds the in-progress copies."""


_decoder = msgspec.json.Decoder(dict[str, int])


def copies_in(root: Inode) -> Mapping[str, int]:
    """Return the directory IDs of in-progress copies, each mapped to the time at which it counts as abandoned."""
    text = (root.headers or {}).get(COPIES)
    return {} if text is None else _decoder.decode(text)


def note_copy(command: NoteCopy, facts: Facts) -> Decision:
    """Decide :class:`NoteCopy`."""
    root = facts.chain(paths.ROOT)[0]
    recorded = {**copies_in(root), command.inode_id: command.ends_at}
    remaining = {inode_id: ends_at for inode_id, ends_at in recorded.items() if ends_at}
    text = msgspec.json.encode(remaining).decode() if remaining else ""
    return Decision(None, (set_root_value(root, COPIES, text, command.at),))
