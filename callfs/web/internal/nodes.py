"""The API behind the node and replica administration commands: ``/v1/internal/nodes`` and ``.../replication``."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Annotated

import msgspec
from klein import Klein

from callfs.errors import BadRequest, NotFound
from callfs.fs.filesystem import Filesystem
from callfs.jobs.backup_lease import BACKUP_LEASES, release_lease, renew_lease
from callfs.jobs.departures import has_departed
from callfs.jobs.redundancy import drain, scans
from callfs.jobs.redundancy.description import describe_disk
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobPlacement, LocalPlacement, S3Placement
from callfs.storage.cluster_state import read_registrations, read_root
from callfs.storage.placement.cluster import Cluster
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route
from callfs.web.semantics.dates import rfc3339

MAX_DRAIN_BATCH = 1000
MAX_SCAN_PAGE = 10_000

_PAGE_SIZE = 1000


class _Body(JsonBody, frozen=True):
    max_bytes = 16 * 1024


class _DrainBody(_Body, frozen=True):
    """A drain request. Set at most one of ``to_instance`` and ``to_s3``; with neither, all other nodes are used."""

    instance_id: str
    to_instance: str | None = None
    to_s3: bool = False
    after: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=MAX_DRAIN_BATCH)] = 64
    force: bool = False


class _UndrainBody(_Body, frozen=True):
    instance_id: str


class _ForgetBody(_Body, frozen=True):
    instance_id: str
    force: bool = False


class _BackupLeaseBody(_Body, frozen=True):
    name: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]
    held: bool
    at: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class _ScanBody(_Body, frozen=True):
    after: str = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=MAX_SCAN_PAGE)] = _PAGE_SIZE
    queue: bool = False


class NodeResource:
    """
    Routes that list, drain and forget nodes, scan for missing replicas and shards, and recount the usage.

    :param filesystem: performs the operations.
    :param metadata: the source of the node list and of each node's blobs.
    :param read_cluster: returns the zones and free space.
    :param retry_repairs: ends the reconciler's backoffs.
    """

    router = Klein()

    def __init__(
        self,
        filesystem: Filesystem,
        metadata: IMetadataStore,
        read_cluster: Callable[[], Awaitable[Cluster]],
        retry_repairs: Callable[[], None],
    ) -> None:
        self._filesystem = filesystem
        self._metadata = metadata
        self._read_cluster = read_cluster
        self._retry_repairs = retry_repairs

    @route(router, "/v1/internal/nodes", access=Access.INTERNAL)
    async def nodes(self, request: Request) -> Response:
        """List the registered nodes with their peer URL, last heartbeat, drain state, zone and space."""
        draining, cluster = draining_in(await read_root(self._filesystem.context)), await self._read_cluster()
        nodes = [
            {
                "instance_id": node.id,
                "url": node.api_endpoint,
                "last_seen_at": rfc3339(node.last_seen_at),
                "takes_token": node.root_id is None,
                "draining": node.id in draining,
                **describe_disk(cluster, node.id),
            }
            for node in sorted(await read_registrations(self._filesystem.context), key=lambda node: node.id)
        ]
        return json_response(request, {"nodes": nodes}, headers=NO_STORE)

    @route(router, "/v1/internal/recount", methods=("POST",), access=Access.INTERNAL)
    async def recount(self, request: Request) -> Response:
        """Start a recount of the usage."""
        await self._filesystem.usage.start_recount()
        return json_response(request, {})

    @route(router, "/v1/internal/nodes/{id}/copies", access=Access.INTERNAL)
    async def copies(self, request: Request) -> Response:
        """Count the primary copies and replicas that the metadata places on a node's local disk."""
        instance_id = request.captured["id"]
        await self._check_known(instance_id)
        count = size = 0
        after = ""
        while page := await self._metadata.list_blobs(after, _PAGE_SIZE, instance_id):
            count += len(page)
            size += sum(blob.size for blob, _ in page)
            after = page[-1][0].id
        return json_response(request, {"copies": count, "bytes": size}, headers=NO_STORE)

    @route(router, "/v1/internal/nodes/drain", methods=("POST",), access=Access.INTERNAL)
    async def drain(self, request: Request, body: _DrainBody) -> Response:
        """
        Relocate one batch of blobs from a node's local disk. Pass ``after`` from the response to get the next
        batch.

        The node stops receiving new content, except during the first second after a response with ``closing`` set.
        """
        target = _target(body)
        await self._check_known(body.instance_id)
        if await has_departed(self._metadata, body.instance_id) and not await self._has_blobs(body.instance_id):
            nothing = {"moved": 0, "bytes": 0, "skipped": 0, "failed": [], "after": None, "closing": False}
            return json_response(request, nothing)
        progress = await drain.drain_batch(
            self._filesystem.context, body.instance_id, target, body.after, body.limit, body.force
        )
        failed = [{"path": path, "reason": reason} for path, reason in progress.failed]
        result = {"moved": progress.moved, "bytes": progress.bytes, "skipped": progress.skipped}
        return json_response(
            request, {**result, "failed": failed, "after": progress.after, "closing": progress.closing}
        )

    @route(router, "/v1/internal/nodes/undrain", methods=("POST",), access=Access.INTERNAL)
    async def undrain(self, request: Request, body: _UndrainBody) -> Response:
        """Allow a drained node to receive new files again."""
        await self._check_known(body.instance_id)
        return json_response(
            request, {"was_draining": await drain.mark_draining(self._filesystem.context, body.instance_id, False)}
        )

    @route(router, "/v1/internal/nodes/forget", methods=("POST",), access=Access.INTERNAL)
    async def forget(self, request: Request, body: _ForgetBody) -> Response:
        """Forget a retired node that stores no content. With ``force``, do so even if it appears to be running."""
        await self._check_known(body.instance_id)
        garbage = await drain.forget_instance(self._filesystem.context, body.instance_id, body.force)
        return json_response(request, {"status": "forgotten", "garbage": garbage})

    @route(router, "/v1/internal/backup-lease", methods=("POST",), access=Access.INTERNAL)
    async def backup_lease(self, request: Request, body: _BackupLeaseBody) -> Response:
        """Acquire, renew or release the lease with which a cluster backup pauses garbage collection."""
        await (renew_lease if body.held else release_lease)(self._metadata, body.name, body.at)
        # Raft can acknowledge a command before it is in this node's database, which the backup reads next. A read
        # waits until it is.
        lease = await BACKUP_LEASES.read(self._metadata, body.name)
        return json_response(request, {"held": lease is not None})

    @route(router, "/v1/internal/replication/files", access=Access.INTERNAL)
    async def files(self, request: Request) -> Response:
        """Return a fresh count of the files that a scan has to examine."""
        statistics = await self._metadata.statistics()
        return json_response(request, {"files": statistics.files}, headers=NO_STORE)

    @route(router, "/v1/internal/replication/scan", methods=("POST",), access=Access.INTERNAL)
    async def scan(self, request: Request, body: _ScanBody) -> Response:
        """Scan one page of files for missing replicas, and optionally queue their replication."""
        found = await scans.scan_replicas(self._filesystem.context, body.after, body.limit, body.queue)
        if found.queued:
            self._retry_repairs()
        result = {"files": found.files, "lacking": found.lacking, "queued": found.queued, "after": found.after}
        return json_response(request, result)

    @route(router, "/v1/internal/erasure/scan", methods=("POST",), access=Access.INTERNAL)
    async def scan_shards(self, request: Request, body: _ScanBody) -> Response:
        """Scan one page of files for missing shards, and optionally queue their repair."""
        found = await scans.scan_shards(self._filesystem.context, body.after, body.limit, body.queue)
        if found.queued:
            self._retry_repairs()
        return json_response(request, asdict(found))

    async def _has_blobs(self, instance_id: str) -> bool:
        return bool(await self._metadata.list_blobs("", 1, instance_id))

    async def _check_known(self, instance_id: str) -> None:
        """
        Reject an unknown node ID, which would otherwise look like a node that stores nothing.

        An unregistered node is accepted if it still has blobs, so that it can be drained. This happens if a node is
        forgotten while an upload commits content on it.
        """
        known = sorted(instance.id for instance in await self._metadata.instances())
        if instance_id in known or await has_departed(self._metadata, instance_id):
            return
        if not await self._has_blobs(instance_id):
            raise NotFound(f"unknown node {instance_id[:64]!r}; known nodes: {', '.join(known) or 'none'}")


def _target(body: _DrainBody) -> BlobPlacement | None:
    if body.to_s3 and body.to_instance is not None:
        raise BadRequest("only one of to_instance and to_s3 can be given")
    if body.to_s3:
        return S3Placement()
    return None if body.to_instance is None else LocalPlacement(body.to_instance)
