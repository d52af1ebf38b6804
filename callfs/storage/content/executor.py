"""
Changes a file's layout: creates the missing pieces, verifies them, and switches to them with one command.

The file stays readable throughout, and an interruption leaves at worst orphaned blobs. Relocation on request,
draining, repair and rebalancing all work this way, and differ only in how they plan.

The command switches the file only if its pieces are still the ones that were read. Two nodes that work on the same
file therefore only waste effort.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.backends.crc_hasher import hasher_for
from callfs.errors import (
    CallFSError,
    Conflict,
    FileNotFound,
    InsufficientStorage,
    InternalError,
    OutcomeUnknown,
    PeerUnavailable,
)
from callfs.metadata.commands import Relocate
from callfs.metadata.storage.layout import BUCKET, Layout, location_of, placement_at
from callfs.metadata.storage.stored import S3, Goal, damaged_ids, shard_counts, stored_of, written_at
from callfs.model import ROOT_USER, BlobRef, ErasurePlacement, Inode, Placement, Principal, Shard
from callfs.storage.content.copy_blob import CorruptSource, NewContent, begin_blob, copy_blob, read_source
from callfs.storage.content.publishing import CommandOutcomeUnknown, apply_publishing
from callfs.storage.content.read import AllCopiesMissing, Unreadable, open_when_verified, report_unreadable
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.discard import discard_all
from callfs.storage.display import display_path, displayed, former_path
from callfs.storage.marks import log_corrupt, mark
from callfs.storage.placement.cluster import Cluster, ShardTargets
from callfs.storage.placement.rules import with_copies
from callfs.storage.shards.content import rebuild_shards
from callfs.storage.shards.labels import label_shards_soon
from callfs.storage.shards.rebuild import ChecksumsDamaged

ROOT = Principal(ROOT_USER, is_admin=True, via="job")
MAX_ATTEMPTS = 8
"""Maximum number of consecutive times that a file may change while it is being copied."""


@dataclass(frozen=True, kw_only=True)
class Change:
    """
    A planned change to one file.

    :param goal: new pins for the file, or ``None`` to keep its own.
    :param gone_nodes: see :class:`callfs.metadata.commands.Relocate`.
    :param replaced: the IDs of intact pieces to write again, under the current key. The new ones are read back.
    :param keep_seconds: the minimum time for which the old pieces stay in the bucket.
    """

    cluster: Cluster
    layout: Layout
    goal: Goal | None = None
    gone_nodes: tuple[str, ...] = ()
    replaced: Collection[str] = ()
    keep_seconds: float = 0.0


@dataclass(frozen=True)
class Changed:
    """
    The result of a change.

    :param pieces: the number of new copies or shards.
    :param bytes: their total size.
    """

    inode: Inode
    pieces: int
    bytes: int


def layout_of(inode: Inode) -> Layout:
    """Return a file's current layout."""
    assert inode.blob is not None
    return Layout.of(inode.blob, damaged_ids(inode))


async def change_layout(
    context: StorageContext,
    inode: Inode,
    plan: Callable[[Inode, Collection[str]], Change | None],
    principal: Principal,
    failures: dict[str, CallFSError] | None = None,
) -> Changed | None:
    """
    Change a file's layout. If a target fails or the file changes concurrently, plan again.

    :param plan: a function that takes the file and the locations that have failed.
    :param failures: receives the error of each location that failed.
    :return: ``None`` if there was nothing to do, or if the file was removed.
    :raises callfs.errors.PermissionDenied: the file now belongs to another user.
    :raises callfs.errors.Conflict: the file changes faster than it can be copied.
    :raises callfs.storage.content.read.Unreadable: no copy is readable.
    :raises callfs.errors.CallFSError: the error of a target, if no other can take its place; or too few shards are
        readable.
    """
    failures = {} if failures is None else failures
    found: Inode | None = inode
    attempts = 0
    while found is not None and found.blob is not None:
        change, failed = plan(found, failures), len(failures)
        if change is None:
            if failures:
                raise next(iter(failures.values()))
            return None
        try:
            former = await former_path(context.metadata, found.path)
            return await _Execution(context, found, former, change, failures).run(principal)
        except OutcomeUnknown, InternalError:
            raise
        except (Unreadable, CallFSError) as error:
            if len(failures) > failed:
                continue
            # A concurrent replacement deletes the old blobs immediately, and a failed read may have set a mark.
            previous, found = found, await context.metadata.get_by_id(inode.id)
            if found is not None and found.generation == previous.generation:
                if isinstance(error, Unreadable) and found.blob is not None:
                    report_unreadable(context, await display_path(context.metadata, found.path), found.blob, error)
                raise
            if not isinstance(error, Unreadable | Conflict | FileNotFound) and _same_pieces(previous, found):
                raise
        attempts += 1
        if attempts == MAX_ATTEMPTS:
            path = await display_path(context.metadata, inode.path)
            raise Conflict(f"the content of {path} is being replaced faster than it can be copied")
    return None


def _same_pieces(one: Inode, other: Inode | None) -> bool:
    return other is not None and one.blob == other.blob


class _Execution:
    """
    One attempt to carry out a change.

    :param label_path: the file's path, or its former path if it is retained.
    """

    def __init__(
        self,
        context: StorageContext,
        inode: Inode,
        label_path: str,
        change: Change,
        failures: dict[str, CallFSError],
    ) -> None:
        assert inode.blob is not None
        self._context = context
        self._inode = replace(inode, path=displayed(inode.path, label_path))
        self._label_path = label_path
        self._blob = inode.blob
        self._marked = damaged_ids(inode)
        self._change = change
        self._failures = failures
        self._new: list[BlobRef] = []

    async def run(self, principal: Principal) -> Changed:
        context = self._context
        try:
            content = await self._create()
            await self._verify_retained(content.blob)
            for piece in self._new if self._change.replaced else ():
                if not await self._is_intact(piece):  # its digest was computed before the encryption
                    raise Unreadable(f"the new copy in {location_of(piece)} could not be read back")
            context.failpoint("repair.made" if content.blob.shards and not content.checksums else "relocate.copied")
        except Exception:
            await context.background.run(discard_all(context, self._new))
            raise
        inode = await context.background.run(self._switch(principal, content))
        return Changed(inode, len(self._new), sum(piece.size for piece in self._new))

    async def _create(self) -> NewContent:
        layout = self._change.layout
        counts = shard_counts(layout.form)
        if counts is None:
            return NewContent(await self._copies(layout))
        if layout.form == Layout.of(self._blob).form:
            try:
                return NewContent(replace(self._blob, shards=await self._shards(layout)))
            except ChecksumsDamaged:
                # Recoding verifies the content by its SHA-256, and stores new checksums.
                copied, self._new = self._new, []
                await self._context.background.run(discard_all(self._context, copied))
        return await self._recode(layout, *counts)

    async def _copy(self, target: Placement, shard_targets: ShardTargets | None = None) -> NewContent:
        inode = self._inode
        try:
            return await copy_blob(
                self._context,
                inode.path,
                self._blob,
                target,
                marked=self._marked,
                shard_targets=shard_targets,
                written_at=written_at(inode),
                label_path=self._label_path,
                owner=inode.owner,
            )
        except CorruptSource:
            for piece in self._blob.stored_blobs():
                await self._is_intact(piece)  # the marks make the next attempt use another copy
            raise

    async def _is_intact(self, piece: BlobRef) -> bool:
        """Read a copy or shard in full, and mark it if it is certainly damaged."""
        context, hasher = self._context, hasher_for(piece.sha256)
        try:
            with closing(await open_when_verified(context, self._inode.path, piece)) as reader:
                async for chunk in read_source(reader):
                    await context.jobs.run(hasher.update, chunk)
            if hasher.digest() == piece.sha256:
                return True
            log_corrupt(context.metrics, self._inode.path, piece)
        except AllCopiesMissing:
            pass
        except Unreadable:
            return False
        await mark(context, self._inode, [piece.id])
        return False

    async def _at(self, location: str, copying: Awaitable[NewContent]) -> BlobRef:
        """Wait for a new piece. These errors concern the target, because those of the source are ``Unreadable``."""
        try:
            piece = (await copying).blob
        except (PeerUnavailable, InsufficientStorage) as error:
            self._failures[location] = error
            raise
        self._new.append(piece)
        return piece

    async def _copies(self, layout: Layout) -> BlobRef:
        blob, goal = self._blob, self._change.goal or stored_of(self._inode).goal
        existing = () if blob.shards else blob.stored_blobs()
        dropped = {*self._marked, *self._change.replaced}
        copies = {location_of(copy): copy for copy in existing if copy.id not in dropped}
        order = [location_of(copy) for copy in existing]
        missing = [location for location in layout.intact if location not in copies]
        await self._check_later_targets(missing, blob.size)
        for location in missing:
            copies[location] = await self._at(location, self._copy(placement_at(location)))
            order.append(location)

        def rank(location: str) -> tuple[bool, bool, int]:
            return (location == BUCKET) != (goal.form == S3), location not in goal.nodes, order.index(location)

        return with_copies([copies[location] for location in sorted(layout.intact, key=rank)])

    async def _shards(self, layout: Layout) -> tuple[Shard, ...]:
        """Keep the shards that are in place, copy those that move, and rebuild the rest."""
        free, shards, movable = Counter(layout.intact), {}, {}
        for shard, piece in zip(self._blob.shards, self._blob.stored_blobs(), strict=True):
            if shard.id in self._marked:
                continue
            if free[location_of(piece)] and shard.id not in self._change.replaced:
                free[location_of(piece)] -= 1
                shards[shard.index] = shard
            elif self._change.cluster.is_up(location_of(piece)):
                movable[shard.index] = piece
        present = [shard.index for shard in self._blob.shards]  # a degraded file has gaps
        indexes = present if self._change.replaced else range(sum(layout.intact.values()))
        missing = [index for index in indexes if index not in shards]
        locations = [location_of(movable[index]) for index in missing if index in movable]
        targets = dict(zip(missing, locations if Counter(locations) == +free else free.elements(), strict=True))
        if movable.keys() == targets.keys():
            shards |= await self._copy_shards(movable, targets)
        if targets := {index: location for index, location in targets.items() if index not in shards}:
            rebuilt = await rebuild_shards(self._context, self._inode, targets, self._failures)
            self._new += replace(self._blob, shards=rebuilt).stored_blobs()
            shards |= {shard.index: shard for shard in rebuilt}
        return tuple(shards[index] for index in sorted(shards))

    async def _copy_shards(self, pieces: dict[int, BlobRef], targets: dict[int, str]) -> dict[int, Shard]:
        """Copy shards, which reads less than a rebuild. An unreadable shard is left out."""
        copied = {}
        await self._check_later_targets(targets.values(), max((each.size for each in pieces.values()), default=0))
        for index, location in targets.items():
            placement = placement_at(location)
            try:
                copy = await self._at(location, copy_blob(self._context, None, pieces[index], placement))
            except Unreadable:
                continue
            copied[index] = Shard(index, copy.id, copy.size, copy.sha256, placement)
        return copied

    async def _check_later_targets(self, locations: Iterable[str], size: int) -> None:
        """
        Check that a piece can be staged in all targets after the first, so that no copying is in vain.

        For a peer this checks only the connection. Its heartbeat reports a full disk.
        """
        context = self._context
        for location in list(dict.fromkeys(locations))[1:]:
            blob_id = await context.new_blob_id(placement_at(location))
            try:
                staged = await begin_blob(context, blob_id, placement_at(location), size)
            except (PeerUnavailable, InsufficientStorage) as error:
                self._failures[location] = error
                raise
            await staged.abort()

    async def _recode(self, layout: Layout, data_shards: int, parity_shards: int) -> NewContent:
        context, blob = self._context, self._blob
        placement = ErasurePlacement.fitting(data_shards, parity_shards, context.settings.erasure.chunk_size)
        if blob.size > placement.max_size and self._change.goal is None:  # a policy assumes the default
            placement = ErasurePlacement.fitting(data_shards, parity_shards)
        targets = ShardTargets(list(layout.intact), self._change.cluster.topology, self._failures)
        content = await self._copy(placement, targets)
        self._new += content.blob.stored_blobs()
        return content

    async def _verify_retained(self, blob: BlobRef) -> None:
        """Before giving up a piece without a replacement, check that the file does not depend on it."""
        old = self._blob.stored_blobs()
        retained: Sequence[BlobRef] = [piece for piece in blob.stored_blobs() if piece in old]
        if len(old) - len(retained) <= len(self._new) and (blob.id == self._blob.id or self._new):
            return
        for piece in retained[:1] if len(retained) == len(old) else retained:  # a new first copy must be good
            if not await self._is_intact(piece):
                raise Unreadable(f"the copy in {location_of(piece)} could not be verified")

    async def _switch(self, principal: Principal, content: NewContent) -> Inode:
        context, change, at = self._context, self._change, self._context.now()
        command = Relocate(
            at=at,
            principal=principal,
            inode_id=self._inode.id,
            expected_blob_ids=self._blob.ids(),
            blob=content.blob,
            garbage_not_before_at=max(context.garbage_not_before(at), at + microseconds(change.keep_seconds)),
            content=content.checksums,
            goal=change.goal,
            gone_nodes=change.gone_nodes,
        )
        try:
            relocated = await apply_publishing(
                context, self._inode.path, self._new, context.metadata.apply(command)
            )
        except CommandOutcomeUnknown as unknown:
            raise unknown.error from unknown.__cause__
        except Exception:
            await discard_all(context, self._new)
            raise
        context.failpoint("relocate.switched")
        label_shards_soon(context, relocated.inode)
        if content.blob.shards and not content.checksums:
            context.metrics.shards_rebuilt(len(self._new))
        return relocated.inode
