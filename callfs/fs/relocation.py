"""
Relocation of the content of a file, or of all files in a tree, to another backend or node. Paths do not change.

A relocation pins the file to its new form or node; its policy still adds redundancy. The first file that cannot be
relocated fails the request. Repeating the request resumes with the remaining files.
"""

from collections.abc import AsyncGenerator, Collection, Sequence
from functools import partial

from msgspec.structs import replace

from callfs.errors import BadRequest, Conflict, PeerUnavailable, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.types import MoveRequest
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.storage.policy import policy_of
from callfs.metadata.storage.stored import S3, Goal, coded_form, form_of, recorded, shard_counts, stored_of
from callfs.model import Inode, LocalPlacement, Principal
from callfs.paths import ROOT, is_hidden
from callfs.permissions import owns
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred
from callfs.runtime.in_flight import map_in_order
from callfs.storage.cluster_state import read_cluster
from callfs.storage.content.executor import Change, change_layout, layout_of
from callfs.storage.content.new_content import Coding, coded_placement
from callfs.storage.content.read import Unreadable
from callfs.storage.placement.cluster import Cluster, slot_of
from callfs.storage.placement.planner import Planner
from callfs.storage.placement.rules import ERASURE_BACKEND, LOCAL_BACKEND, S3_BACKEND, backend_of
from callfs.storage.tree_walk import descendant_pages

_MAX_PASSES = 3
"""Maximum number of passes over a tree. Each pass picks up files added or changed during the previous one."""


async def check_target(context: FileContext, request: MoveRequest) -> Cluster:
    """
    Check that the target of a relocation exists, and return the state of the cluster.

    :raises callfs.errors.BadRequest: the backend or instance is unknown, or the node does not have the backend.
    :raises callfs.errors.Conflict: the instance is being drained.
    """
    own_id = context.settings.instance_id
    cluster = await read_cluster(context)
    if request.instance is not None:
        if request.instance not in cluster.nodes:
            raise BadRequest(f"unknown instance {request.instance!r}")
        if cluster.nodes[request.instance].is_draining:
            raise Conflict(f"instance {request.instance} is being drained; choose another instance")
    if request.backend == ERASURE_BACKEND:
        if request.instance is not None:
            raise BadRequest("shards are spread over all nodes; omit the instance")
        coded_placement(context, Coding())
    elif request.backend not in (None, LOCAL_BACKEND):
        context.require_backend(request.backend)
    elif request.instance in (None, own_id) and (request.backend, request.instance) != (None, None):
        context.require_backend(LOCAL_BACKEND)
    return cluster


class Relocation:
    """
    The relocation of a file or tree to the backend or node that a move request specifies.

    :param source: the file or directory being moved.
    """

    def __init__(
        self, context: FileContext, principal: Principal, source: Inode, request: MoveRequest, cluster: Cluster
    ) -> None:
        self._cluster = cluster
        self._context = context
        self._principal = principal
        self._source = source
        self._request = request

    async def is_needed(self) -> bool:
        """
        Return whether any content must be relocated.

        :raises callfs.errors.PermissionDenied: another user's file would have to be relocated.
        """
        needed = False
        async for page in self._pages():
            for inode in page:
                if self._pins(inode) is None:
                    continue
                self._check_owner(inode)
                needed = True
        return needed

    def _check_owner(self, inode: Inode) -> None:
        """Reject another user's file. The error omits its path, because its directory may be unreadable."""
        if not owns(self._principal, inode.owner):
            prefix = "" if inode.id == self._source.id else "an entry in "
            raise PermissionDenied(f"{prefix}{self._source.path} belongs to another user")

    async def run(self) -> None:
        """
        Relocate all files.

        :raises callfs.errors.PeerUnavailable: a file's content is unreadable, or the target is unreachable.
        :raises callfs.errors.CallFSError: as for :func:`callfs.storage.content.executor.change_layout`.
        """
        for _ in range(_MAX_PASSES):
            relocated = 0
            async for page in self._pages():
                pending = [inode for inode in page if self._pins(inode) is not None]
                await map_in_order(pending, self._relocate, MAX_CONCURRENT)
                relocated += len(pending)
            if not relocated:
                return

    async def _pages(self) -> AsyncGenerator[Sequence[Inode]]:
        """Yield the source and then all its descendants, in pages."""
        source = await self._context.metadata.get_by_id(self._source.id)
        if source is None or is_hidden(source.path):
            return
        yield [source]
        if source.is_directory:
            async for page in descendant_pages(self._context.metadata, source):
                yield page

    def _pins(self, inode: Inode) -> Goal | None:
        """Return the form and node that a file should get, or ``None`` if it need not be relocated."""
        blob, backend, instance = inode.blob, self._request.backend, self._request.instance
        if blob is None:
            return None
        if backend == ERASURE_BACKEND:
            wanted = coded_placement(self._context, Coding())
            form = coded_form(wanted.data_shards, wanted.parity_shards)
            is_skipped = self._source.is_directory and blob.size > wanted.max_size
            return None if is_skipped or form == form_of(blob) else Goal(form=form, is_pinned=True)
        if backend is None and blob.shards:
            return None  # shards span nodes; moving them to one node requires an explicit backend
        # Shared storage is available on every node, so the instance does not matter for it.
        form, nodes = (S3, ()) if backend == S3_BACKEND else (LOCAL_BACKEND, (instance,) if instance else ())
        is_there = blob.placement == LocalPlacement(nodes[0]) if nodes else backend_of(blob.placement) == form
        replica = stored_of(inode).goal.replica
        replica = self._context.settings.replica_backend or (None if replica == form else replica)
        return None if is_there else Goal(form=form, replica=replica, is_pinned=True, nodes=nodes)

    def _plan(self, survive: int | None, inode: Inode, failed: Collection[str]) -> Change | None:
        pins, layout, cluster = self._pins(inode), layout_of(inode), self._cluster
        if pins is None or not {*pins.nodes, *([BUCKET] if pins.form == S3 else [])}.isdisjoint(failed):
            return None
        goal, own_id = replace(pins, survive=survive), self._context.settings.instance_id
        has_bucket = (
            BUCKET in layout.intact or pins.form == S3 or (shard_counts(pins.form) and cluster.has_shards_in_bucket)
        )
        nodes = [
            node.id for node in cluster.nodes.values() if node.has_disk and node.is_up and not node.is_draining
        ]
        receivers = [
            each
            for each in (*(nodes or [own_id]), *pins.nodes, *([BUCKET] if has_bucket else []))
            if each not in failed
        ]
        if (
            pins.form == LOCAL_BACKEND
            and not pins.nodes
            and (layout.form != LOCAL_BACKEND or layout.intact.keys() <= {BUCKET})
        ):
            goal = replace(goal, nodes=(own_id,))  # as for a new file
        wanted = Planner(cluster=cluster, receivers=receivers, slot=slot_of(inode.id)).plan(layout, goal) or layout
        if wanted.form != (pins.form if shard_counts(pins.form) else LOCAL_BACKEND) or not wanted.intact:
            if failed:
                return None
            raise PeerUnavailable(f"no node is available for the content of {inode.path}")
        return Change(cluster=cluster, layout=wanted, goal=pins)

    @returns_deferred
    async def _relocate(self, inode: Inode) -> None:
        self._check_owner(inode)
        context = self._context
        if (stored := recorded(inode)) is not None:
            survive = stored.goal.survive
        else:
            survive = policy_of(
                await context.metadata.get_chain(inode.path if inode.path.startswith(ROOT) else ROOT)
            ).survive
        try:
            changed = await change_layout(context, inode, partial(self._plan, survive), self._principal)
        except Unreadable:
            raise PeerUnavailable(f"the content of {inode.path} is temporarily unavailable") from None
        if changed is not None:
            context.on_garbage_queued()
            context.on_replication_queued()
