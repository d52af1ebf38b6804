"""Selection of locations for shards, and access to shards on this node and on its peers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from callfs.backends.interfaces import IBlobReader, ISeekingBackend, IStagedBlob
from callfs.errors import BadRequest, PeerUnavailable
from callfs.fs.context import StorageContext, microseconds
from callfs.fs.erasure.placement import node_order
from callfs.fs.maintenance.heartbeat import ALIVE_SECONDS
from callfs.fs.placement.drain_state import draining_nodes
from callfs.fs.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.ids import new_shard_ids
from callfs.model import BlobPlacement, LocalPlacement, S3Placement, Shard
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, with_timeout
from callfs.runtime.failure_log import log_failed

_log = Logger()

T = TypeVar("T")


async def shard_placements(
    context: StorageContext, content_id: str, instances: Sequence[str] = ()
) -> list[BlobPlacement]:
    """
    Return the locations that can receive shards, in order of preference.

    Draining nodes are included only if no other node is available.

    :param content_id: the ID that determines the order of the other nodes.
    :param instances: if not empty, the only nodes to consider.
    :raises callfs.errors.BadRequest: one of ``instances`` is unknown or has no disk, or shards are stored in S3.
    :raises callfs.errors.PeerUnavailable: none of the nodes has a recent heartbeat.
    """
    if context.settings.erasure.shard_backend == S3_BACKEND:
        if instances:
            raise BadRequest("this server stores shards in S3, not on nodes; omit the instances")
        return [S3Placement()]
    own_id = context.settings.instance_id
    registered = {node.id: node.last_seen_at for node in await context.metadata.instances() if node.root_id}
    if LOCAL_BACKEND in context.backends:
        registered[own_id] = context.now()
    for instance in instances:
        if instance not in registered:
            raise BadRequest(f"instance {instance!r} is unknown or has no disk for shards")
    heartbeat_cutoff = context.now() - microseconds(ALIVE_SECONDS)
    alive = [
        node
        for node, seen_at in registered.items()
        if seen_at >= heartbeat_cutoff and (not instances or node in instances)
    ]
    if not alive:
        raise PeerUnavailable("none of the nodes for the shards has sent a recent heartbeat")
    draining = await draining_nodes(context)
    not_draining = [node for node in alive if node not in draining]
    return [LocalPlacement(node) for node in node_order(content_id, own_id, not_draining or alive)]


class BackendShardStorage:
    """The :class:`callfs.fs.erasure.interfaces.ShardStorage` that uses this node's backends and its peers."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context

    def new_ids(self, count: int) -> list[str]:
        return new_shard_ids(self._context.now(), self._context.token_bytes, count)

    def stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> Deferred[IStagedBlob]:
        staging = release_if_cancelled(self._stage(shard_id, placement, declared_size), lambda late: late.abort())
        return self._with_timeout(staging)

    def open(self, shard: Shard, offset: int) -> Deferred[IBlobReader]:
        return self._with_timeout(release_if_cancelled(self._open(shard, offset), lambda late: late.close()))

    @returns_deferred
    async def delete(self, shard: Shard) -> None:
        try:
            await (await self._context.backend_at(shard.placement)).delete(shard.id)
        except Exception as error:
            self._context.metrics.error("engine", "discard_failed")
            text = "unpublished shard {blob_id} could not be deleted; the orphan sweep will remove it"
            log_failed(_log, text, error, event="discard_failed", blob_id=shard.id)

    @returns_deferred
    async def _stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> IStagedBlob:
        return await (await self._context.backend_at(placement)).stage(shard_id, declared_size)

    @returns_deferred
    async def _open(self, shard: Shard, offset: int) -> IBlobReader:
        blobs = await self._context.backend_at(shard.placement)
        seeking = ISeekingBackend(blobs, None) if offset else None
        return await (blobs.open(shard.id) if seeking is None else seeking.open_at(shard.id, shard.size, offset))

    def _with_timeout(self, deferred: Deferred[T]) -> Deferred[T]:
        context = self._context
        return with_timeout(
            deferred,
            context.settings.file_op_timeout_seconds,
            context.clock,
            lambda: PeerUnavailable("the storage for a shard is not responding"),
        )
