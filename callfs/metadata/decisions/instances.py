"""Decisions that register nodes, mark them as draining and unregister them."""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.commands import ForgetInstance, MarkDraining, Purged, RegisterInstance
from callfs.metadata.decisions.effects import ChangeInode, Decision, PutInstance, RemoveInstance
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.root_values import set_root_value
from callfs.model import Inode, Instance


def register_instance(command: RegisterInstance, facts: Facts) -> Decision:
    """
    Decide :class:`callfs.metadata.commands.RegisterInstance`.

    A node that registers without a local backend keeps its recorded data directory, which may still hold files.
    """
    if facts.unfinished_import() is not None:
        raise Conflict("the metadata store has an unfinished import; finish it, or use another store")
    existing = facts.instance(command.instance_id)
    root_id = command.root_id
    if existing is not None and existing.root_id is not None and not command.replace_root:
        if root_id is not None and root_id != existing.root_id:
            raise Conflict(f"instance {command.instance_id} is registered with a different data directory")
        root_id = existing.root_id
    return Decision(None, (PutInstance(Instance(command.instance_id, root_id, command.api_endpoint, command.at)),))


def forget_instance(command: ForgetInstance, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.ForgetInstance`."""
    usage = facts.instance_usage(command.instance_id)
    if usage.copies:
        raise Conflict(f"files still have copies on {command.instance_id}; drain it first")
    if usage.replications:
        raise Conflict(f"pending replications are assigned to or target {command.instance_id}; drain it first")
    clear_drain_flag = drain_flag_effects(facts, command.instance_id, False, command.at)
    return Decision(Purged(usage.garbage), (RemoveInstance(command.instance_id), *clear_drain_flag))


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
