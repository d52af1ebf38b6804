"""Drain state, which keeps new content off draining nodes as long as another node can receive it."""

from __future__ import annotations

from callfs.errors import PeerUnavailable
from callfs.fs.context import StorageContext, microseconds
from callfs.fs.maintenance.heartbeat import ALIVE_SECONDS
from callfs.metadata.commands import MarkDraining
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.features import Feature
from callfs.model import Inode
from callfs.paths import ROOT

DRAIN_STATE_TTL_SECONDS = 1.0
"""Maximum age of the cached drain state."""


async def mark_draining(context: StorageContext, instance_id: str, draining: bool) -> bool:
    """Set or clear a node's draining flag, and return whether the flag changed."""
    if not context.metadata.supports(Feature.DRAINING):
        return False
    command = MarkDraining(at=context.now(), instance_id=instance_id, draining=draining)
    return bool((await context.metadata.apply(command)).count)


async def draining_nodes(context: StorageContext) -> frozenset[str]:
    """Return the nodes that are draining."""
    root = await context.metadata.get(ROOT)
    return frozenset() if root is None else draining_in(root)


async def refresh_write_target(context: StorageContext, root: Inode | None = None) -> None:
    """
    Update the choice of the node whose disk receives this node's new blobs.

    This node uses its own disk unless it is draining and another node is available.

    :param root: the current root inode. If omitted, the drain state may be up to :data:`DRAIN_STATE_TTL_SECONDS`
        old. The choice of a substitute node may be that old in either case.
    :raises callfs.errors.MetadataUnavailable: the store is unavailable. The error propagates because otherwise the
        caller's next query would time out as well, doubling the client's wait.
    """
    target, seconds = context.write_target, context.clock.seconds()
    is_recent = seconds - target.refreshed_seconds < DRAIN_STATE_TTL_SECONDS
    if root is None and is_recent:
        return
    draining = await draining_nodes(context) if root is None else draining_in(root)
    is_draining = context.settings.instance_id in draining
    if is_draining and is_recent and target.instance_id not in draining:
        return
    target.instance_id = await _substitute_node(context, draining) if is_draining else context.settings.instance_id
    target.refreshed_seconds = seconds


async def _substitute_node(context: StorageContext, draining: frozenset[str]) -> str:
    """Return another live node that has a disk. The choice rotates every second to spread the load."""
    heartbeat_cutoff = context.now() - microseconds(ALIVE_SECONDS)
    others = sorted(
        node.id
        for node in await context.metadata.instances()
        if node.root_id and node.id not in draining and node.last_seen_at >= heartbeat_cutoff
    )
    start = context.now() // microseconds(DRAIN_STATE_TTL_SECONDS) % (len(others) or 1)
    for other in (*others[start:], *others[:start]):
        try:
            await context.peers.blobs(other)
        except PeerUnavailable:
            continue
        return other
    return context.settings.instance_id
