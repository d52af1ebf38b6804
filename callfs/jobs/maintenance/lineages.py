"""Deletes the records by which the history follows files, once there is no history left to follow."""

from collections.abc import Awaitable, Callable, Iterable, Set
from contextlib import suppress

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.buckets.versioning import VERSIONS
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import BY_PATH, index_name
from callfs.metadata.history.lineage import ARRIVALS, FATES, Fate
from callfs.metadata.history.traces import TRACES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind, truncated


async def delete_unused_lineages(
    metadata: IMetadataStore, now: Callable[[], int], stopping: Callable[[], bool]
) -> None:
    """Delete the unused arrivals and fates. All nodes may do so concurrently."""

    async def sweep[V](
        kind: RecordKind[V], is_used: Callable[[V], Awaitable[bool]], kept: Set[str] = frozenset()
    ) -> None:
        async for record in kind.read_all(metadata):
            if stopping():
                return
            if record.name not in kept and not await is_used(record.value):
                with suppress(Conflict):  # it has just been written again, or another node has deleted it
                    await metadata.apply(WriteRecords(at=now(), lock=kind.prefix, writes=(record.delete(),)))

    async def is_fate_used(fate: Fate) -> bool:
        if await metadata.get_by_id(fate.inode_id) is not None:
            return True
        # Versions come before the history, because a deleted version moves there.
        for path in fate.paths[-1:]:
            if await VERSIONS.read_page(metadata, index_name(path), limit=1):
                return True
        return await _has_history(metadata, fate.paths)

    await sweep(ARRIVALS, lambda arrival: _has_history(metadata, arrival[:1], or_arrivals=True))
    # A series of directories takes its privacy from the fate of its last one, which must therefore outlast it.
    named = {each.value.inode_id async for each in FATES.read_all(metadata) if each.name != each.value.inode_id}
    await sweep(FATES, is_fate_used, named)


async def _has_history(metadata: IMetadataStore, candidates: Iterable[str], or_arrivals: bool = False) -> bool:
    for path in candidates:
        below = truncated(paths.subtree_start(path))
        for prefix in (index_name(path), below):
            if await BY_PATH.read_page(metadata, prefix, limit=1) or await TRACES.read_page(
                metadata, prefix, limit=1
            ):
                return True
        if or_arrivals and any(
            each.value[0] != path for each in await ARRIVALS.read_page(metadata, below, limit=1)
        ):
            return True
    return False
