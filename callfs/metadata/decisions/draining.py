"""
Decisions on drain flags, which close nodes to new content.

The IDs of draining nodes are stored as one value in the root inode's headers, like WebDAV locks. Every store,
export and snapshot therefore includes them, and older ones simply lack the value.
"""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs.metadata.commands import MarkDraining, Purged
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.properties import set_root_value
from callfs.model import Inode

DRAINING = "draining"
"""The key in the root inode's headers that holds the IDs of draining nodes."""


_decoder = msgspec.json.Decoder(tuple[str, ...])


def draining_in(root: Inode) -> frozenset[str]:
    """Return the IDs of the nodes that are draining or drained."""
    text = (root.headers or {}).get(DRAINING)
    return frozenset() if text is None else frozenset(_decoder.decode(text))


def mark_draining(command: MarkDraining, facts: Facts) -> Decision:
    """Decide :class:`MarkDraining`."""
    effects = drain_flag_effects(facts, command.instance_id, command.draining, command.at)
    return Decision(Purged(len(effects)), effects)


def drain_flag_effects(facts: Facts, instance_id: str, draining: bool, at: int) -> tuple[ChangeInode, ...]:
    """Return the effects that set or clear a node's drain flag."""
    root = facts.chain(paths.ROOT)[0]
    marked = draining_in(root)
    if (instance_id in marked) == draining:
        return ()
    names = sorted(marked ^ {instance_id})
    return (set_root_value(root, DRAINING, msgspec.json.encode(names).decode() if names else "", at),)
