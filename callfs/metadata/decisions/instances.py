"""Decisions that register nodes, mark them as draining and unregister them."""

import msgspec

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.commands import ForgetInstance, MarkDraining, Purged, RegisterInstance
from callfs.metadata.decisions.effects import (
    ChangeInode,
    Decision,
    Effect,
    PutInstance,
    RemoveInstance,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import hidden_directory_effects
from callfs.metadata.history.policy import own_history, with_history
from callfs.metadata.records import DropRecords, key_range
from callfs.metadata.storage.layout import node_tag
from callfs.metadata.storage.policy import NEW_STORE_POLICY, own_policy, with_policy
from callfs.metadata.storage.topology import (
    NO_TOPOLOGY,
    NODE_REPORTS,
    NodeReport,
    Topology,
    topology_of,
    with_topology,
)
from callfs.metadata.storage.walks import WALKS, restart
from callfs.metadata.system_attributes import with_attribute
from callfs.model import Inode, Instance

_MAX_FORGOTTEN = 16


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
    effects: list[Effect] = [PutInstance(Instance(command.instance_id, root_id, command.api_endpoint, command.at))]
    if isinstance(command.zone, str):
        effects += _topology_effects(command, command.zone, facts)
    if isinstance(command.report, NodeReport):
        effects += (_drop_report(command.instance_id), NODE_REPORTS.create(command.instance_id, command.report))
    return Decision(None, tuple(effects))


def _drop_report(instance_id: str) -> DropRecords:
    return DropRecords(*key_range(NODE_REPORTS.prefix + instance_id))


def _topology_effects(command: RegisterInstance, zone: str, facts: Facts) -> tuple[Effect, ...]:
    """
    Add a node to the topology or change its zone.

    The first registration gives a store without files its policy. In any other store it starts the walk that
    indexes the files. So does the registration of a second disk, because a single node indexes few of them.
    """
    root, node = facts.chain(paths.ROOT)[0], command.instance_id
    old = topology_of(root)
    zones = old.zones if command.root_id is None else old.zones | {node: zone}
    new = Topology(zones, tuple(other for other in old.forgotten if other != node))
    if new == old and old is not NO_TOPOLOGY:
        return ()
    if len(set(map(node_tag, zones))) < len(zones):
        raise Conflict(f"the hash of the ID {node} collides with another node's; choose a different ID")
    changed, hidden = with_topology(root, new), []
    if old is NO_TOPOLOGY and not facts.has_children(root.id):
        changed = with_policy(changed, own_policy(root).over(NEW_STORE_POLICY))
        changed = with_history(changed, own_history(root).over(command.history))
        if command.history.keep:
            hidden = hidden_directory_effects(facts, command.at)
    is_unindexed = old is NO_TOPOLOGY or old.is_single_node != new.is_single_node
    walk = restart(WALKS, root.id, command.at) if is_unindexed and facts.has_children(root.id) else ()
    return ChangeInode(msgspec.structs.replace(changed, generation=root.generation + 1)), *hidden, *walk


def forget_instance(command: ForgetInstance, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.ForgetInstance`."""
    if isinstance(command.silent_since, int) and (found := facts.instance(command.instance_id)):
        if found.root_id is not None:
            raise Conflict(f"{command.instance_id} has a data directory; drain it first")
        if found.last_seen_at != command.silent_since:
            raise Conflict(f"{command.instance_id} has sent another heartbeat")
    usage = facts.instance_usage(command.instance_id)
    if usage.copies:
        raise Conflict(f"files still have copies on {command.instance_id}; drain it first")
    clear_drain_flag = drain_flag_effects(facts, command.instance_id, False, command.at)
    root, node = facts.chain(paths.ROOT)[0], command.instance_id
    topology = topology_of(root)
    if node not in topology.zones:
        report = () if topology is NO_TOPOLOGY else (_drop_report(node),)
        return Decision(Purged(usage.garbage), (RemoveInstance(node), *clear_drain_flag, *report))
    zones = {other: zone for other, zone in topology.zones.items() if other != node}
    # A rollout of diskless nodes must not displace those on which an upload could still publish content.
    forgotten = topology.forgotten if isinstance(command.silent_since, int) else (*topology.forgotten, node)
    changed = with_topology(
        clear_drain_flag[0].inode if clear_drain_flag else root,
        Topology(zones, forgotten[-_MAX_FORGOTTEN:]),
    )
    changed = msgspec.structs.replace(changed, generation=root.generation + 1)
    return Decision(Purged(usage.garbage), (RemoveInstance(node), ChangeInode(changed), _drop_report(node)))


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
    changed = with_attribute(root, DRAINING, msgspec.json.encode(names).decode() if names else None)
    return (ChangeInode(msgspec.structs.replace(changed, ctime=at, generation=root.generation + 1)),)
