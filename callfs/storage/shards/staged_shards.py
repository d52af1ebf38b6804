"""Shards that are being written, each to its own location. A failed shard is dropped and the others continue."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, DeferredList
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob, IStagedBlob
from callfs.errors import CallFSError, HistoryProtected, InsufficientShards, InsufficientStorage, PeerUnavailable
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.storage.topology import NO_TOPOLOGY, Topology
from callfs.model import BlobPlacement, LocalPlacement, Shard
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.context import StorageContext
from callfs.storage.discard import abandon
from callfs.storage.erasure.interfaces import ShardStorage
from callfs.storage.placement.shards import spread
from callfs.storage.stalls import gather_outcomes, raise_if_cancelled

_log = Logger()


class StagedShards:
    """
    A set of shards that are written in parallel.

    Calls must not overlap, and the last call must be :meth:`commit` or :meth:`abort`.

    :param needed: the minimum number of shards. The write fails if fewer remain.
    :param context: lets the write drop a node that has frozen. Without it, the write waits for the timeout.
    :param topology: the zones over which the shards are spread.
    :param failures: if given, the write fails as soon as any location does, and this receives its error.
    :ivar failed_placements: the error of each location in which a shard could not be staged, written or committed.
    """

    def __init__(
        self,
        storage: ShardStorage,
        needed: int,
        context: StorageContext | None = None,
        topology: Topology = NO_TOPOLOGY,
        failures: dict[str, CallFSError] | None = None,
    ) -> None:
        self.failed_placements: dict[BlobPlacement, object] = {}
        self._failures = failures
        self._context = context
        self._topology = topology
        self._storage = storage
        self._needed = needed
        self._staged: dict[int, tuple[str, BlobPlacement, IStagedBlob]] = {}

    @returns_deferred
    async def stage(
        self,
        indexes: Iterable[int],
        placements: Sequence[BlobPlacement],
        taken: Sequence[BlobPlacement] = (),
        declared_size: int | None = None,
    ) -> None:
        """
        Stage each shard in the location with the fewest shards, skipping locations that fail.

        :param placements: the candidate locations, in order of preference.
        :param taken: the locations of the content's existing shards.
        :param declared_size: the size of each shard in bytes, if known.
        :raises callfs.errors.InsufficientStorage: too few shards could be staged because of a lack of space.
        :raises callfs.errors.InsufficientShards: too few shards could be staged.
        """
        missing, usable = list(indexes), list(placements)
        while missing and usable:
            occupied = [*taken, *(placement for _, placement, _ in self._staged.values())]
            chosen = spread(len(missing), usable, occupied, self._zone_of)
            has_others = bool(self._staged) or len(set(chosen)) < len(usable)
            await self._stage(dict(zip(missing, chosen, strict=True)), declared_size, 0 if has_others else 1)
            missing = [index for index in missing if index not in self._staged]
            usable = [place for place in usable if place not in self.failed_placements]
        await self._require_enough()

    @returns_deferred
    async def stage_at(self, targets: Mapping[int, BlobPlacement], declared_size: int) -> None:
        """Stage each shard in its given location. Raises the errors of :meth:`stage`."""
        await self._stage(targets, declared_size, self._needed)
        await self._require_enough()

    async def _stage(self, targets: Mapping[int, BlobPlacement], declared_size: int | None, needed: int) -> None:
        ids = dict(zip(targets, await self._storage.new_ids(list(targets.values())), strict=True))
        work = [(place, self._storage.stage(ids[index], place, declared_size)) for index, place in targets.items()]
        outcomes = await gather_outcomes(self._context, work, _at_least(needed))
        for (index, place), outcome in zip(targets.items(), outcomes, strict=True):
            if isinstance(outcome, Failure):
                self._record_failure(index, place, outcome)
            else:
                self._staged[index] = (ids[index], place, outcome)
        if any(isinstance(error, CancelledError) for error in self.failed_placements.values()):
            await self.abort()
            raise CancelledError

    def _zone_of(self, placement: BlobPlacement) -> str | None:
        return self._topology.zone_of(placement.instance_id) if isinstance(placement, LocalPlacement) else None

    @returns_deferred
    async def write(self, chunks: Mapping[int, bytes]) -> None:
        """
        Append to each shard the chunk with its index.

        :raises callfs.errors.InsufficientStorage: too few shards remain because of a lack of space.
        :raises callfs.errors.InsufficientShards: too few shards remain.
        """
        indexes = list(self._staged)
        work = [(place, staged.write(chunks[index])) for index, (_, place, staged) in self._staged.items()]
        outcomes = await gather_outcomes(self._context, work, _at_least(self._needed))
        raise_if_cancelled(outcomes)
        await self._drop_failed(dict(zip(indexes, outcomes, strict=True)))
        await self._require_enough()

    @returns_deferred
    async def commit(self) -> tuple[Shard, ...]:
        """
        Make the shards durable. A failure leaves no shards behind.

        :return: the durable shards, ordered by index.
        :raises callfs.errors.InsufficientStorage: too few shards are durable because of a lack of space.
        :raises callfs.errors.InsufficientShards: too few shards are durable.
        """
        staged, self._staged = dict(sorted(self._staged.items())), {}  # out of reach of a concurrent abort
        work = [(place, each.commit()) for _, place, each in staged.values()]
        outcomes = await gather_outcomes(self._context, work, _at_least(self._needed))
        committed = []
        for (index, (shard_id, place, each)), outcome in zip(staged.items(), outcomes, strict=True):
            if isinstance(outcome, CommittedBlob):
                committed.append(Shard(index, shard_id, outcome.size, outcome.sha256, place))
                continue
            if self._context is not None and outcome.check(PeerUnavailable):
                abandon(self._context, shard_id, place)
            self._record_failure(index, place, outcome)
            await each.abort()
        if not self._is_enough(len(committed)):
            for shard in committed:
                await self._storage.delete(shard)
            raise self._insufficient_error()
        return tuple(committed)

    @returns_deferred
    async def abort(self) -> None:
        """Discard everything that is not committed. This never fails."""
        staged, self._staged = self._staged, {}
        await DeferredList([each.abort() for _, _, each in staged.values()], consumeErrors=True)

    def _insufficient_error(self) -> CallFSError:
        for failure in self.failed_placements.values():
            if isinstance(failure, HistoryProtected):
                return failure
        if any(isinstance(failure, InsufficientStorage) for failure in self.failed_placements.values()):
            return InsufficientStorage("there is not enough free space for the file's shards")
        return InsufficientShards("too few nodes are currently available to store the file's shards")

    async def _drop_failed(self, outcomes: Mapping[int, Any]) -> None:
        for index, outcome in outcomes.items():
            if isinstance(outcome, Failure) and index in self._staged:
                _, place, staged = self._staged.pop(index)
                self._record_failure(index, place, outcome)
                await staged.abort()

    def _record_failure(self, index: int, place: BlobPlacement, failure: Failure) -> None:
        error = failure.value
        self.failed_placements.setdefault(place, error)
        if isinstance(error, CancelledError):
            return
        if not isinstance(error, CallFSError):
            _log.failure("a shard could not be written", failure, event="shard_failed")
        else:
            if self._failures is not None:
                self._failures[place.instance_id if isinstance(place, LocalPlacement) else BUCKET] = error
            _log.warn(
                "shard {index} of an upload can't be written to {place}: {reason}",
                event="shard_given_up",
                index=index,
                place=f"node {place.instance_id}" if isinstance(place, LocalPlacement) else "S3",
                reason=error.message,
            )

    def _is_enough(self, count: int) -> bool:
        return count >= self._needed and (self._failures is None or not self.failed_placements)

    async def _require_enough(self) -> None:
        if not self._is_enough(len(self._staged)):
            await self.abort()
            raise self._insufficient_error()


def _at_least(count: int) -> Callable[[Collection[int]], bool]:
    return lambda remaining: len(remaining) >= count
