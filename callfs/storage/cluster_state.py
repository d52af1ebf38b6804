"""Reads the state of the cluster from the metadata store, and by probing the nodes."""

from dataclasses import replace
from typing import Any

from msgspec import structs
from twisted.internet.defer import Deferred, gatherResults, succeed

from callfs.backends.interfaces import BlobMissing
from callfs.errors import CallFSError
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.storage.layout import INDEX_PREFIX, Group, parse_groups
from callfs.metadata.storage.policy import StoragePolicy, policy_of
from callfs.metadata.storage.topology import NODE_REPORTS, NodeReport, Topology, topology_of
from callfs.model import Inode, Instance
from callfs.paths import ROOT
from callfs.runtime.deferreds import gather_all, with_timeout
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.placement.cluster import Cluster, NodeState
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

HEARTBEAT_SECONDS = 15.0
ALIVE_SECONDS = 4 * HEARTBEAT_SECONDS
"""Maximum heartbeat age at which a node counts as alive."""


CACHE_SECONDS = 1.0
"""Maximum age of the state on which writes base their placement."""
_BUCKET_TIMEOUT_SECONDS = 5.0
_NO_BLOB = "0" * 26


async def read_root(context: StorageContext) -> Inode:
    """Return the root inode, which holds the topology, the drain marks and the topmost policy."""
    root = await context.metadata.get(ROOT)
    assert root is not None
    return root


def with_omitted_heartbeat(node: Instance, omitted_at: int | None) -> Instance:
    """Return a node's registration as if it had stored the heartbeat that it omitted, if any."""
    return structs.replace(node, last_seen_at=max(node.last_seen_at, omitted_at or 0))


async def read_registrations(context: StorageContext) -> list[Instance]:
    """Return the registered nodes for display. This node's last heartbeat counts even if it was not stored."""
    own_id, omitted_at = context.settings.instance_id, context.omitted_heartbeat.at
    registered = await context.metadata.instances()
    return [with_omitted_heartbeat(node, omitted_at) if node.id == own_id else node for node in registered]


async def read_policy(context: StorageContext, file: Inode) -> StoragePolicy:
    """Return a file's storage policy. A file that is nested too deeply for a path follows the root."""
    return policy_of(await context.metadata.get_chain(file.path if file.path.startswith(ROOT) else ROOT))


async def recent_root(context: StorageContext) -> Inode:
    """Return the root inode as it was up to :data:`CACHE_SECONDS` ago."""
    cache, seconds = context.cache, context.clock.seconds()
    if cache.root is None or seconds - cache.root_seconds >= CACHE_SECONDS:
        cache.root, cache.root_seconds = await read_root(context), seconds
    return cache.root


async def recent_cluster(context: StorageContext, root: Inode, needs_others: bool = False) -> Cluster:
    """
    Return the cluster for the placement of a write. Heartbeats may be :data:`CACHE_SECONDS` old.

    :param needs_others: whether to read the registrations even if the topology has only this node. A registered
        node joins the topology only when it starts.
    """
    cache, seconds = context.cache, context.clock.seconds()
    cache.root, cache.root_seconds = root, seconds
    zones = topology_of(root).zones
    if not needs_others and zones.keys() <= {context.settings.instance_id} and not draining_in(root):
        return _cluster(context, root, (), {})
    if seconds - cache.nodes_seconds >= CACHE_SECONDS or not zones.keys() <= {node.id for node in cache.instances}:
        await _read_nodes(context)
    suspected = [context.peers.is_suspected(node.id) for node in cache.instances]
    inputs = root.headers, suspected
    if cache.cluster is None or inputs != cache.cluster_inputs:
        cache.cluster, cache.cluster_inputs = _cluster(context, root, cache.instances, cache.reports), inputs
    return cache.cluster


async def read_cluster(context: StorageContext) -> Cluster:
    """Return the cluster without contacting any node. A node is up unless it is suspected or has no heartbeat."""
    reads: list[Deferred[Any]] = [
        Deferred.fromCoroutine(read_root(context)),
        Deferred.fromCoroutine(_read_nodes(context)),
    ]
    root, _ = await gather_all(reads)
    return _cluster(context, root, context.cache.instances, context.cache.reports)


async def probe_cluster(context: StorageContext, skip_suspected: bool = False) -> Cluster:
    """
    Return the cluster after probing every node that has a disk, which takes up to a second.

    :param skip_suspected: whether a suspected node counts as down without a new probe.
    """
    cluster = await read_cluster(context)

    def probe(node: NodeState) -> Deferred[bool]:
        if not node.has_disk:
            return succeed(node.has_heartbeat)
        if node.id == context.settings.instance_id:
            return context.has_disk() if LOCAL_BACKEND in context.backends else succeed(False)
        return (
            succeed(False)
            if skip_suspected and context.peers.is_suspected(node.id)
            else context.peers.probe(node.id)
        )

    nodes = list(cluster.nodes.values())
    results = await gatherResults([probe(node) for node in nodes], consumeErrors=True)
    return replace(
        cluster, nodes={node.id: replace(node, is_up=is_up) for node, is_up in zip(nodes, results, strict=True)}
    )


async def probe_bucket(context: StorageContext) -> bool:
    """Return whether S3 responds to a request for a blob that cannot exist."""
    try:
        stat = context.backends[S3_BACKEND].stat(_NO_BLOB)
        await with_timeout(stat, _BUCKET_TIMEOUT_SECONDS, context.clock, TimeoutError)
    except BlobMissing:
        pass
    except CallFSError, TimeoutError:
        return False
    return True


async def read_groups(context: StorageContext, cluster: Cluster) -> list[Group]:
    """Return the groups of the layout index."""
    return parse_groups(await context.metadata.record_groups(INDEX_PREFIX), cluster.nodes)


async def _read_nodes(context: StorageContext) -> None:
    cache, seconds = context.cache, context.clock.seconds()
    reads: list[Deferred[Any]] = [
        context.metadata.instances(),
        Deferred.fromCoroutine(NODE_REPORTS.read_page(context.metadata)),
    ]
    registered, stored = await gather_all(reads)  # together, they need one round trip
    instances, reports = tuple(registered), {each.name: each.value for each in stored}
    cache.instances, cache.reports, cache.nodes_seconds, cache.cluster = instances, reports, seconds, None


def _cluster(
    context: StorageContext, root: Inode, instances: tuple[Instance, ...], reports: dict[str, NodeReport]
) -> Cluster:
    own_id, draining, topology = context.settings.instance_id, draining_in(root), topology_of(root)
    cutoff = context.now() - microseconds(ALIVE_SECONDS)
    known = {node.id: (node.root_id is not None, node.last_seen_at >= cutoff) for node in instances}
    known[own_id] = LOCAL_BACKEND in context.backends or own_id in topology.zones, True
    nodes = {
        node: NodeState(
            id=node,
            has_disk=has_disk,
            is_up=has_heartbeat and (node == own_id or not context.peers.is_suspected(node)),
            has_heartbeat=has_heartbeat,
            is_draining=node in draining,
            report=reports.get(node) or NodeReport(),
        )
        for node, (has_disk, has_heartbeat) in known.items()
    }
    if LOCAL_BACKEND not in context.backends and nodes[own_id].has_disk:
        nodes[own_id] = replace(nodes[own_id], is_up=False)
    # A registered node that has not started since an upgrade or a rebuild may not be in the topology yet.
    zones = {node.id: topology.zone_of(node.id) for node in nodes.values() if node.has_disk} | topology.zones
    return Cluster(
        nodes=nodes,
        topology=Topology(zones, topology.forgotten),
        has_bucket=S3_BACKEND in context.backends,
        has_shards_in_bucket=context.settings.erasure.shard_backend == S3_BACKEND,
    )
