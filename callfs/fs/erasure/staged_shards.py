"""Shards that are being written, each to its own location. A failed shard is dropped and the others continue."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob, IStagedBlob
from callfs.errors import CallFSError, InsufficientShards, InsufficientStorage
from callfs.fs.erasure.interfaces import ShardStorage
from callfs.fs.erasure.placement import spread
from callfs.model import BlobPlacement, Shard
from callfs.runtime.deferreds import returns_deferred

_log = Logger()


class StagedShards:
    """
    A set of shards that are written in parallel.

    Calls must not overlap, and the last call must be :meth:`commit` or :meth:`abort`.

    :param needed: the minimum number of shards. The write fails if fewer remain.
    :ivar failed_placements: the locations in which a shard could not be staged, written or committed.
    """

    def __init__(self, storage: ShardStorage, needed: int) -> None:
        self.failed_placements: set[BlobPlacement] = set()
        self._storage = storage
        self._needed = needed
        self._staged: dict[int, tuple[str, BlobPlacement, IStagedBlob]] = {}
        self._failures: list[object] = []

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
            chosen = spread(missing, usable, occupied)
            ids = dict(zip(missing, self._storage.new_ids(len(missing)), strict=True))
            outcomes = await _gather_outcomes(
                [self._storage.stage(ids[index], place, declared_size) for index, place in chosen.items()]
            )
            missing = []
            for (index, place), outcome in zip(chosen.items(), outcomes, strict=True):
                if isinstance(outcome, Failure):
                    self._record_failure(index, place, outcome)
                    missing.append(index)
                    usable = [other for other in usable if other != place]
                else:
                    self._staged[index] = (ids[index], place, outcome)
        await self._require_enough()

    @returns_deferred
    async def write(self, chunks: Mapping[int, bytes]) -> None:
        """
        Append to each shard the chunk with its index.

        :raises callfs.errors.InsufficientStorage: too few shards remain because of a lack of space.
        :raises callfs.errors.InsufficientShards: too few shards remain.
        """
        indexes = list(self._staged)
        outcomes = await _gather_outcomes([self._staged[index][2].write(chunks[index]) for index in indexes])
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
        indexes = sorted(self._staged)
        outcomes = await _gather_outcomes([self._staged[index][2].commit() for index in indexes])
        committed = []
        for index, outcome in zip(indexes, outcomes, strict=True):
            if isinstance(outcome, CommittedBlob):
                shard_id, place, _ = self._staged.pop(index)
                committed.append(Shard(index, shard_id, outcome.size, outcome.sha256, place))
        await self._drop_failed(dict(zip(indexes, outcomes, strict=True)))
        if len(committed) < self._needed:
            for shard in committed:
                await self._storage.delete(shard)
            raise self._insufficient_error()
        return tuple(committed)

    @returns_deferred
    async def abort(self) -> None:
        """Discard everything that is not committed. This never fails."""
        staged, self._staged = self._staged, {}
        await _gather_outcomes([each.abort() for _, _, each in staged.values()])

    def _insufficient_error(self) -> CallFSError:
        if any(isinstance(failure, InsufficientStorage) for failure in self._failures):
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
        if not isinstance(error, CallFSError):
            _log.failure("a shard could not be written", failure, event="shard_failed")
        else:
            _log.warn(
                "shard {index} of an upload can't be written to {place}: {reason}",
                event="shard_given_up",
                index=index,
                place=place,
                reason=error.message,
            )
        self._failures.append(error)
        self.failed_placements.add(place)

    async def _require_enough(self) -> None:
        if len(self._staged) < self._needed:
            await self.abort()
            raise self._insufficient_error()


async def _gather_outcomes(work: Sequence[Deferred[Any]]) -> list[Any]:
    """Wait for all Deferreds and return the result or failure of each."""
    return [outcome for _, outcome in await DeferredList(work, consumeErrors=True)]
