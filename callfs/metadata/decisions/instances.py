"""Decisions for ``RegisterInstance`` and ``ForgetInstance``."""

from __future__ import annotations

from callfs.errors import Conflict
from callfs.metadata.commands import ForgetInstance, Purged, RegisterInstance
from callfs.metadata.decisions.draining import drain_flag_effects
from callfs.metadata.decisions.effects import Decision, PutInstance, RemoveInstance
from callfs.metadata.decisions.facts import Facts
from callfs.model import Instance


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
