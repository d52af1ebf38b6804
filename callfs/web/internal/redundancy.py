"""The API behind ``callfs redundancy``, ``rebalance``, ``node safe-to-stop`` and ``replication status``."""

from typing import Annotated

import msgspec
from klein import Klein

from callfs.errors import NotFound
from callfs.fs.policies import space_for_new_zone
from callfs.jobs.redundancy.description import describe, describe_nodes
from callfs.jobs.redundancy.monitor import Monitor
from callfs.jobs.redundancy.rebalancing import bytes_to_move
from callfs.jobs.redundancy.reconciler import Reconciler
from callfs.jobs.redundancy.safe_stop import check_stop, release_reservation
from callfs.jobs.redundancy.scrubber import Scrubber
from callfs.jobs.redundancy.status import list_files, read_status, take_survey
from callfs.storage.cluster_state import probe_cluster, read_cluster
from callfs.storage.context import StorageContext
from callfs.storage.placement.assessment import FINDINGS, Condition
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route
from callfs.web.semantics.dates import rfc3339

MAX_RESERVE_SECONDS = 7 * 24 * 3600

_ROUTES = "/v1/internal/redundancy"


class _Body(JsonBody, frozen=True):
    max_bytes = 16 * 1024


class _StatusBody(_Body, frozen=True):
    count_single_copies: bool = False


class _ListBody(_Body, frozen=True):
    conditions: tuple[Condition, ...] = FINDINGS
    after: Annotated[str, msgspec.Meta(pattern=r"^[!-~]*\Z")] = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=1000)] = 500


class _NodeBody(_Body, frozen=True):
    instance_id: str


class _StopBody(_NodeBody, frozen=True):
    reserve_seconds: Annotated[float, msgspec.Meta(ge=0, le=MAX_RESERVE_SECONDS)] = 0


class _JoinBody(_NodeBody, frozen=True):
    zone: str = ""


class RedundancyResource:
    """The routes that assess redundancy, and that start this node's background jobs early."""

    router = Klein()

    def __init__(
        self, context: StorageContext, monitor: Monitor, reconciler: Reconciler, scrubber: Scrubber
    ) -> None:
        self._context = context
        self._monitor = monitor
        self._reconciler = reconciler
        self._scrubber = scrubber

    @route(router, f"{_ROUTES}/status", methods=("POST",), access=Access.INTERNAL)
    async def status(self, request: Request, body: _StatusBody) -> Response:
        """Probe the nodes and assess all files."""
        raft = self._monitor.raft_status()
        status = await read_status(self._context, raft, count_single_copies=body.count_single_copies)
        is_single_node = status.survey.cluster.topology.is_single_node  # which does not index them
        return json_response(request, describe(status, body.count_single_copies and not is_single_node))

    @route(router, f"{_ROUTES}/files", methods=("POST",), access=Access.INTERNAL)
    async def files(self, request: Request, body: _ListBody) -> Response:
        """List one page of the files that are in some conditions."""
        survey = await take_survey(self._context, skip_suspected=bool(body.after))
        files, after = await list_files(self._context, survey, body.conditions, body.after, body.limit)
        gaps = [gap.text for gap in survey.gaps()]
        if Condition.SINGLE_COPY in body.conditions and survey.cluster.topology.is_single_node:
            gaps.append("a single node does not track its single copies; every file that is not in S3 is one")
        return json_response(request, {"files": files, "after": after, "incomplete": gaps})

    @route(router, f"{_ROUTES}/scrub", methods=("POST",), access=Access.INTERNAL)
    async def scrub(self, request: Request) -> Response:
        """Start an inventory and a verification pass on this node."""
        await self._scrubber.request_scrub()
        return json_response(request, {"instance_id": self._context.settings.instance_id})

    @route(router, f"{_ROUTES}/balance", access=Access.INTERNAL)
    async def balance(self, request: Request) -> Response:
        """Return the usage of each disk, and the amount that rebalancing moves off it."""
        cluster = await probe_cluster(self._context)
        moves = bytes_to_move(cluster)
        nodes = [
            each | {"bytes_to_move": moves.get(each["instance_id"], 0)}
            for each in describe_nodes(cluster)
            if each["zone"] is not None
        ]
        return json_response(request, {"nodes": nodes}, headers=NO_STORE)

    @route(router, f"{_ROUTES}/rebalance", methods=("POST",), access=Access.INTERNAL)
    async def rebalance(self, request: Request) -> Response:
        """Make this node rebalance now if its disk is overfull."""
        self._reconciler.rebalance_now()
        return json_response(request, {"instance_id": self._context.settings.instance_id})

    @route(router, f"{_ROUTES}/stop", methods=("POST",), access=Access.INTERNAL)
    async def stop(self, request: Request, body: _StopBody) -> Response:
        """Return the reasons not to stop a node, and optionally reserve the stop if there are none."""
        await self._check_known(body.instance_id)
        found = await check_stop(self._context, self._monitor.raft_status(), body.instance_id, body.reserve_seconds)
        return json_response(request, {"safe": not found, "obstacles": found})

    @route(router, f"{_ROUTES}/release", methods=("POST",), access=Access.INTERNAL)
    async def release(self, request: Request, body: _NodeBody) -> Response:
        """Release a node's stop reservation."""
        return json_response(request, {"released": await release_reservation(self._context, body.instance_id)})

    @route(router, f"{_ROUTES}/join-estimate", methods=("POST",), access=Access.INTERNAL)
    async def join_estimate(self, request: Request, body: _JoinBody) -> Response:
        """Estimate the space for the replicas that are created when a node joins."""
        size = await space_for_new_zone(self._context, body.instance_id, body.zone or body.instance_id)
        return json_response(request, {"bytes": size})

    @route(router, "/v1/internal/replication", access=Access.INTERNAL)
    async def replication(self, request: Request) -> Response:
        """Return the backlog of each node, a sample of this node's failures, and the assessment."""
        settings = self._context.settings
        status = await read_status(self._context, self._monitor.raft_status())
        backlog = [
            {
                "instance_id": node,
                "waiting": each.waiting,
                "failing": each.failing,
                "oldest_queued_at": rfc3339(each.oldest_at),
            }
            for node, each in sorted((await self._monitor.backlog(self._context, status)).items())
        ]
        failures = [
            {
                "path": each.path,
                "blob_id": each.blob_id,
                "instance_id": settings.instance_id,
                "attempts": each.attempts,
                "next_try_at": rfc3339(each.next_try_at),
                "reason": each.reason,
            }
            for each in await self._reconciler.failing()
        ]
        result = {"replica_backend": settings.replica_backend, "backlog": backlog, "failures": failures}
        return json_response(request, result | {"redundancy": describe(status)}, headers=NO_STORE)

    async def _check_known(self, instance_id: str) -> None:
        known = sorted((await read_cluster(self._context)).nodes)
        if instance_id not in known:
            raise NotFound(f"unknown node {instance_id[:64]!r}; known nodes: {', '.join(known)}")
