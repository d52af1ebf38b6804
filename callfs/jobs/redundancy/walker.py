"""
The walks that bring goals up to date after a policy change, a directory move or an upgrade, and for tiering.

Each step is idempotent and the cursor advances by compare-and-set, so any node may take it. One node is
responsible for each walk only to avoid duplicate work.
"""

from collections.abc import Callable, Sequence
from itertools import batched

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict
from callfs.jobs.services import is_responsible
from callfs.metadata.commands import UpdateGoal, WriteRecords
from callfs.metadata.decisions.placement.goals import with_current_goal
from callfs.metadata.records import RecordKind, SetRecord, Stored
from callfs.metadata.storage.policy import own_policy, policy_of
from callfs.metadata.storage.topology import topology_of
from callfs.metadata.storage.walks import TIERING, WALKS, Walk
from callfs.model import Inode
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.storage.cluster_state import read_cluster
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.tree_walk import with_deep_descendants

PAGE_SIZE = 500
TIERING_SECONDS = 24 * 3600
"""The time between two tiering walks of a directory, unless its ``s3_after`` is shorter."""
_BATCH_SIZE = 16
"""Number of concurrent commands, which share round trips to the store and its disk writes."""


async def update_goals(context: StorageContext, files: Sequence[Inode], replica: str | None = None) -> int:
    """
    Apply :class:`callfs.metadata.commands.UpdateGoal` to files, and return the number that changed.

    :raises callfs.errors.Conflict: a file was moved after it was read.
    """
    count = 0
    for batch in batched(files, _BATCH_SIZE, strict=False):
        commands = [
            context.metadata.apply(
                UpdateGoal(at=context.earliest(), inode_id=file.id, path=file.path, replica=replica)
            )
            for file in batch
        ]
        count += sum(result.count for result in await gather_all(commands))
    if count:
        context.on_replication_queued()
    return count


class Walker:
    """
    This node's share of the walks.

    :param should_stop: called between pages.
    """

    def __init__(self, context: StorageContext, should_stop: Callable[[], bool]) -> None:
        self._context = context
        self._should_stop = should_stop

    async def run(self) -> None:
        """Advance each walk by a page at a time, so that a long one delays no other, until none is left."""
        has_more = True
        while has_more and not self._should_stop():
            reads = [self._read(WALKS), self._read(TIERING)]
            walks, tierings = await gather_all(reads)  # together, they need one round trip
            pending = [(walk, False) for walk in walks] + [(walk, True) for walk in tierings]
            if not pending:
                return
            live = [node.id for node in (await read_cluster(self._context.recent)).nodes.values() if node.is_up]
            has_more = False
            for walk, is_tiering in pending:
                if is_responsible(self._context, walk.name, live) and not self._should_stop():
                    has_more |= await self._step(walk, is_tiering)

    @returns_deferred
    async def _read(self, kind: RecordKind[Walk]) -> list[Stored[Walk]]:
        return [walk async for walk in kind.read_all(self._context.recent.metadata)]

    async def _step(self, walk: Stored[Walk], is_tiering: bool) -> bool:
        """Process the next page of a walk, and return whether the next one can follow immediately."""
        context = self._context
        directory = await context.metadata.get_by_id(walk.name)
        s3_after = 0 if directory is None else own_policy(directory).s3_after or 0
        if directory is None or (is_tiering and not s3_after):
            return await self._write(walk.delete())
        due_at = walk.value.at + microseconds(min(s3_after, TIERING_SECONDS))
        if is_tiering and not walk.value.after and context.earliest() < due_at:
            return False
        page = await context.metadata.walk_below(directory.id, walk.value.after, PAGE_SIZE)
        try:
            await self._update(directory, page)
        except Conflict:
            return False  # the paths are out of date, so the next run repeats the page
        if len(page) == PAGE_SIZE:
            return await self._write(walk.replace(replace(walk.value, after=page[-1].path)))
        await self._write(walk.replace(Walk(context.earliest())) if is_tiering else walk.delete())
        return False

    async def _update(self, directory: Inode, page: Sequence[Inode]) -> None:
        context = self._context
        chains: dict[str, Sequence[Inode]] = {}
        in_page, outdated = {inode.id for inode in page}, []
        async for inode in with_deep_descendants(context.metadata, page):
            path = directory.path.rstrip("/") + inode.path.removeprefix(paths.ELLIPSIS)
            file = replace(
                inode, path=path if inode.id in in_page and not paths.is_too_long(path) else paths.ELLIPSIS
            )
            if file.blob is not None and await self._is_outdated(file, chains):
                outdated.append(file)
            if len(outdated) == PAGE_SIZE:
                await update_goals(context, outdated)
                outdated = []
        await update_goals(context, outdated)

    async def _is_outdated(self, file: Inode, chains: dict[str, Sequence[Inode]]) -> bool:
        if not file.path.startswith(paths.ROOT):
            return True  # only the command can find the ancestors
        if file.parent_id not in chains:
            chains[file.parent_id] = await self._context.metadata.get_chain(paths.parent(file.path))
        chain = chains[file.parent_id]
        if chain[-1].id != file.parent_id:
            raise Conflict("a directory was moved during the walk")
        policy = policy_of([*chain, file])  # a retained file has its own
        return with_current_goal(file, policy, topology_of(chain[0]), self._context.earliest()) != file

    async def _write(self, change: SetRecord) -> bool:
        """Save the progress, unless the walk has been restarted or advanced in the meantime."""
        try:
            await self._context.metadata.apply(WriteRecords(at=self._context.now(), lock="walks", writes=(change,)))
        except Conflict:
            return False
        return True
