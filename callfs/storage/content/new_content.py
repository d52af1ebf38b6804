"""Placement of new content: inline in the metadata store, as whole copies, or as erasure-coded shards."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from callfs.backends.blob_batch import MAX_BATCHED_BYTES
from callfs.errors import BadRequest, PeerUnavailable
from callfs.ids import Slot
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.storage.layout import BUCKET, Layout, location_of
from callfs.metadata.storage.policy import StoragePolicy, own_policy, policy_of
from callfs.metadata.storage.stored import S3, Goal, coded_form, form_of, shard_counts, stored_of
from callfs.metadata.storage.topology import topology_of
from callfs.model import INLINE, MAX_SHARDS, BlobRef, ErasurePlacement, Inode
from callfs.storage.cluster_state import recent_cluster
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.placement.cluster import Cluster, ShardTargets, slot_of
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

_SMALL_WRITE_PERIOD = microseconds(0.25)
"""Small writes within this period choose the same nodes, so that they share requests and syncs."""


@dataclass(frozen=True, kw_only=True)
class Coding:
    """
    A client's erasure coding options for a new file.

    :param wanted: whether to erasure-code the file.
    :param data_shards: the number of data shards, or ``None`` for the configured default.
    :param parity_shards: the number of parity shards, or ``None`` for the configured default.
    :param instances: the nodes that may hold shards. If empty, any node may.
    """

    wanted: bool = True
    data_shards: int | None = None
    parity_shards: int | None = None
    instances: tuple[str, ...] = ()


class Affinity(msgspec.Struct, frozen=True):
    """
    The facts that put all parts of an upload and their object on the same nodes, whichever nodes receive them.

    :param path: the path of the object.
    :param nodes: the preferred nodes.
    :param slot: the slot for the copies of a part, if it can have one.
    """

    path: str
    nodes: tuple[str, ...]
    slot: Slot | None = None


class PlacementRequest(msgspec.Struct, frozen=True):
    """
    The facts about new content that decide its placement.

    :param backend: the backend that the client chose for a new file, if any.
    :param size: the size in bytes, if it is known.
    :param is_buffered: whether the content is in memory.
    :param affinity: what places the content instead of its path and this node, if it belongs to a multipart upload.
    """

    backend: str | None = None
    coding: Coding | None = None
    size: int | None = None
    is_buffered: bool = False
    affinity: Affinity | None = None


class CopiesPlan(msgspec.Struct, frozen=True, kw_only=True):
    """
    The plan for content that is stored as whole copies.

    :param goal: the goal for the command.
    :param nodes: all nodes that could hold a copy, in order of preference.
    :param healthy: the number of leading ``nodes`` that are available. The others are tried only as a last resort.
    :param copies: the number of zones that should hold a copy.
    :param min_copies: the number that must, before the write is acknowledged.
    :param needs_bucket: whether there must be a copy in S3. It is the first copy if ``is_bucket_first``.
    :param slot: the slot for the copies on nodes.
    """

    goal: Goal
    cluster: Cluster
    nodes: Sequence[str]
    healthy: int
    copies: int
    min_copies: int
    needs_bucket: bool = False
    is_bucket_first: bool = False
    slot: Slot | None = None


class ShardsPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The plan for erasure-coded content."""

    goal: Goal
    placement: ErasurePlacement
    targets: ShardTargets


BlobPlan = CopiesPlan | ShardsPlan


def check_placement(context: StorageContext, backend: str | None, coding: Coding | None) -> None:
    """Raise :class:`callfs.errors.BadRequest` unless this node offers the backend and the erasure coding."""
    if backend is not None:
        context.require_backend(backend)
    if coding is not None and coding.wanted:
        coded_placement(context, coding)
        if backend not in (None, context.settings.erasure.shard_backend):
            raise BadRequest(f"this server does not store shards on the {backend} backend: omit the backend option")


def fits_inline(context: StorageContext, request: PlacementRequest, existing: Inode | None = None) -> bool:
    """
    Return whether new content may be stored inline, if it turns out to be small and the store has space for it.

    :param existing: the file that would be replaced. A blob is never replaced by inline content.
    """
    limit_bytes = context.settings.inline_max_size
    if not limit_bytes or request.backend is not None or _blob_of(existing) is not None:
        return False
    return (request.coding is None or not request.coding.wanted) and (request.size or 0) <= limit_bytes


def may_guess(context: StorageContext, request: PlacementRequest, root: Inode) -> bool:
    """Return whether a new file most likely needs only one copy, on this node's disk."""
    settings = context.settings
    if (settings.require_replica_success and settings.replica_backend) or request.backend or request.coding:
        return False
    if settings.default_backend != LOCAL_BACKEND or _automatic_form(context, request) is not None:
        return False
    return not topology_of(root).target(own_policy(root).survive or 0) and settings.instance_id not in draining_in(
        root
    )


def coded_placement(context: StorageContext, coding: Coding) -> ErasurePlacement:
    """
    Return the shard layout for content that is erasure-coded on request or by the configuration.

    :raises callfs.errors.BadRequest: erasure coding is disabled, or too many shards are requested.
    """
    settings = context.settings.erasure
    if not settings.enabled:
        raise BadRequest(
            "erasure coding is disabled on this server; omit its options, or set erasure.enabled to true"
        )
    data_shards = coding.data_shards or settings.data_shards
    parity_shards = coding.parity_shards or settings.parity_shards
    if data_shards + parity_shards > MAX_SHARDS:
        raise BadRequest(f"the sum of data_shards and parity_shards must be at most {MAX_SHARDS}")
    return ErasurePlacement.fitting(data_shards, parity_shards, settings.chunk_size)


async def plan_blob(
    context: StorageContext, path: str, chain: Sequence[Inode], request: PlacementRequest, may_code: bool = True
) -> BlobPlan:
    """
    Return the plan for content that is not stored inline.

    :param chain: the existing inodes along ``path``.
    :param may_code: whether shards that no client asked for are acceptable. If not, the reconciler encodes later.
    :raises callfs.errors.BadRequest: the request names a backend or a node that is not available.
    :raises callfs.errors.PeerUnavailable: this node cannot reach the storage to which the file is pinned.
    """
    existing = chain[-1] if chain[-1].path == path else None
    old, policy, size = _blob_of(existing), policy_of(chain), request.size
    requested = _requested_goal(context, request, old)
    # Content of unknown length is stored whole under a policy. The command knows its size, and sets the goal.
    goal = policy.goal_of_write(requested, stored_of(existing).goal if existing and old else None, size or 0)
    counts = shard_counts(goal.form)
    cluster = await recent_cluster(context, chain[0], needs_others=counts is not None)
    affinity = request.affinity or Affinity(path, preferred_nodes(existing, context.settings.instance_id))
    first = (*goal.nodes, *affinity.nodes)
    is_small = request.is_buffered and (size or 0) <= MAX_BATCHED_BYTES
    key = str(context.now() // _SMALL_WRITE_PERIOD) if is_small else affinity.path
    nodes, healthy = _ordered_nodes(cluster, key, first, (size or 0) // (counts or (1,))[0], goal.nodes)
    if counts is not None:
        placement = _shard_layout(context, counts, old, size)
        targets = _shard_targets(cluster, goal, request, nodes[:healthy] or nodes)
        if goal.is_pinned or (may_code and _are_shards_enough(cluster, goal, targets, nodes[:healthy])):
            return ShardsPlan(goal=requested, placement=placement, targets=targets)
    return _copies_plan(
        context,
        path,
        policy,
        goal,
        CopiesPlan(
            goal=requested,
            cluster=cluster,
            nodes=nodes,
            healthy=healthy,
            copies=0,
            min_copies=0,
            slot=affinity.slot,
        ),
    )


def preferred_nodes(existing: Inode | None, receiver: str) -> tuple[str, ...]:
    """Return the locations of the content that a write replaces, followed by the node that receives the write."""
    old = _blob_of(existing)
    return (*([] if old is None else map(location_of, old.copies())), receiver)


def _copies_plan(
    context: StorageContext, path: str, policy: StoragePolicy, goal: Goal, plan: CopiesPlan
) -> CopiesPlan:
    settings, topology = context.settings, plan.cluster.topology
    waits_for = settings.replica_backend if settings.require_replica_success else None
    if S3 in (goal.form, waits_for) and S3_BACKEND not in context.backends:
        raise PeerUnavailable(f"this node has no access to the backend that holds {path}")
    if goal.form == S3:
        copies = int(waits_for == LOCAL_BACKEND)
        return replace(plan, copies=copies, min_copies=copies, needs_bucket=True, is_bucket_first=True)
    min_copies = 1 if waits_for == S3_BACKEND else topology.required(policy) + 1
    copies = topology.target(goal.survive or 0) + 1
    return replace(plan, copies=copies, min_copies=min_copies, needs_bucket=waits_for == S3_BACKEND)


def _blob_of(existing: Inode | None) -> BlobRef | None:
    return None if existing is None or existing.blob is None or existing.blob.placement == INLINE else existing.blob


def _requested_goal(context: StorageContext, request: PlacementRequest, old: BlobRef | None) -> Goal:
    """Return the client's pins and what the settings select. Only shards can be requested for an existing file."""
    replica = context.settings.replica_backend
    if request.coding is not None and request.coding.wanted:
        placement = coded_placement(context, request.coding)
        if old is not None and isinstance(old.placement, ErasurePlacement) and request.coding == Coding():
            return Goal(replica=replica)  # the file is already what the client asks for
        form = coded_form(placement.data_shards, placement.parity_shards)
        return Goal(form=form, is_pinned=True, nodes=tuple(sorted(set(request.coding.instances))))
    if (form_by_settings := _automatic_form(context, request)) is not None:
        return Goal(form=form_by_settings, replica=replica)
    if old is not None:
        return Goal(replica=replica)
    backend = context.require_backend(request.backend or context.settings.default_backend)
    is_pinned = backend == S3_BACKEND or request.backend is not None or request.coding is not None
    return Goal(form=backend, replica=None if replica == backend == S3_BACKEND else replica, is_pinned=is_pinned)


def _automatic_form(context: StorageContext, request: PlacementRequest) -> str | None:
    """
    Return the shard counts that ``erasure.automatic`` selects, if any.

    Content of unknown length is assumed to be large. Content too large for the shard layout is stored whole.
    """
    settings = context.settings.erasure
    if not settings.enabled or not settings.automatic:
        return None
    if request.backend is not None or request.coding is not None:
        return None
    size = request.size
    is_coded = size is None or settings.min_file_size <= size <= coded_placement(context, Coding()).max_size
    return coded_form(settings.data_shards, settings.parity_shards) if is_coded else None


def _shard_layout(
    context: StorageContext, counts: tuple[int, int], old: BlobRef | None, size: int | None
) -> ErasurePlacement:
    if old is not None and isinstance(old.placement, ErasurePlacement) and form_of(old) == coded_form(*counts):
        return old.placement
    configured = ErasurePlacement.fitting(*counts, context.settings.erasure.chunk_size)
    default = ErasurePlacement.fitting(*counts)
    return (
        max(configured, default, key=lambda each: each.max_size)
        if (size or 0) > configured.max_size
        else configured
    )


def _ordered_nodes(
    cluster: Cluster, key: str, first: Sequence[str], size: int, pinned: Sequence[str]
) -> tuple[list[str], int]:
    """Return all nodes with a disk, and the number of leading ones that are up, have space and are not draining."""
    ranked = cluster.ranked(cluster.topology.zones, slot_of(key))
    nodes = [cluster.nodes[node] for node in dict.fromkeys((*first, *ranked)) if node in cluster.nodes]
    flaws = {
        node.id: (not node.is_up, not node.has_space(size), node.is_draining) for node in nodes if node.has_disk
    }
    purging = {node.id for node in nodes if node.needs_purge(size) and node.id not in pinned}
    return sorted(flaws, key=lambda node: (flaws[node], node in purging)), sum(
        not any(each) for each in flaws.values()
    )


def _shard_targets(cluster: Cluster, goal: Goal, request: PlacementRequest, nodes: list[str]) -> ShardTargets:
    named = request.coding.instances if request.coding is not None else ()
    if cluster.has_shards_in_bucket:
        if named:
            raise BadRequest("this server stores shards in S3, not on nodes; omit the instances")
        return ShardTargets([BUCKET], cluster.topology)
    for instance in named:
        if instance not in cluster.nodes or not cluster.nodes[instance].has_disk:
            raise BadRequest(f"instance {instance!r} is unknown or has no disk for shards")
    chosen = [node for node in nodes if node in goal.nodes] or [
        node for node in named if cluster.nodes[node].has_heartbeat
    ]
    locations = chosen if chosen or named else [node for node in nodes if cluster.nodes[node].has_heartbeat]
    if not locations:
        raise PeerUnavailable("none of the nodes for the shards has sent a recent heartbeat")
    return ShardTargets(locations, cluster.topology)


def _are_shards_enough(cluster: Cluster, goal: Goal, targets: ShardTargets, healthy: Sequence[str]) -> bool:
    """Return whether shards reach the target, or as much of it as whole copies would at present."""
    topology = cluster.topology
    layout = Layout(goal.form, Counter(cluster.spread(sum(shard_counts(goal.form) or ()), targets.locations)))
    return layout.tolerance(topology.zone_of) >= min(
        topology.target(goal.survive or 0), max(1, len(set(map(topology.zone_of, healthy))) - 1)
    )
