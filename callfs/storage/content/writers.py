"""
Stores new content in several locations at once, as whole copies or as shards.

A location that fails is replaced by the next candidate: before the first byte by staging there instead, and later
by copying from the committed data. The write fails only if it cannot reach the minimum that its plan requires.
"""

import hashlib
from collections.abc import Callable, Collection, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import Hasher, IBlobReader, IStagedBlob, IStagedFile, IVerifyingReader
from callfs.backends.shared_digest import MAX_UNTHREADED_BYTES, SharedDigest, digest_of
from callfs.errors import HistoryProtected, InsufficientStorage, InternalError, PeerUnavailable
from callfs.ids import new_blob_id, with_slot
from callfs.metadata.storage.layout import BUCKET, location_of, placement_at
from callfs.model import BlobRef
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.transfer_memory import TRANSFER_BYTES
from callfs.storage.content.copy_blob import CorruptSource, NewContent, begin_blob, copy_blob
from callfs.storage.content.new_content import CopiesPlan, ShardsPlan
from callfs.storage.content.read import AllCopiesMissing, Unreadable
from callfs.storage.context import StorageContext
from callfs.storage.discard import abandon, discard_all
from callfs.storage.placement.rules import with_copies
from callfs.storage.shards.upload import coding_bytes
from callfs.storage.stalls import gather_outcomes, raise_if_cancelled

_SMALL_BYTES = 1024 * 1024
"""Up to this size, creating and syncing a directory would be a large part of a write."""

_log = Logger()


class _SourceDamaged(InternalError):
    """The committed copies failed verification while they were read for another one."""


class CopyWriter:
    """
    The copies of one write.

    Use it in one of three ways: :meth:`store`; :meth:`complete`; or :meth:`stage`, :meth:`write` and
    :meth:`commit`, followed by :meth:`abort` on any error. Only staging and writing may be cancelled.

    The backend of a single copy hashes the content. Several copies share the writer's hashes instead, because any
    backend could drop out.

    :ivar memory_bytes: the memory to reserve for streaming. The bucket's backend limits its parts by itself.
    """

    def __init__(self, context: StorageContext, path: str, plan: CopiesPlan) -> None:
        self._context = context
        self._path = path
        self._plan = plan
        self.memory_bytes = TRANSFER_BYTES * max(1, plan.copies)
        self._is_single = plan.copies + plan.needs_bucket == 1
        self._failures: dict[str, Failure] = {}
        self._staged: dict[str, tuple[str, IStagedBlob]] = {}
        self._hashers: Sequence[Hasher] = ()

    def next_locations(self, used: Collection[str] = ()) -> list[str]:
        """Return the locations that should receive a copy in addition to ``used``."""
        plan, taken = self._plan, [location for location in used if location != BUCKET]
        healthy = [node for node in plan.nodes[: plan.healthy] if node not in self._failures]
        chosen = plan.cluster.in_distinct_zones(healthy, plan.copies, taken)
        if len(taken) + len(chosen) < plan.min_copies:
            others = [node for node in plan.nodes[plan.healthy :] if node not in self._failures]
            chosen += plan.cluster.in_distinct_zones(others, plan.min_copies, (*taken, *chosen))
        return [*chosen, BUCKET] if plan.needs_bucket and BUCKET not in (*used, *self._failures) else chosen

    def _check_possible(self, used: Collection[str]) -> None:
        """Raise the error for the client if the remaining locations cannot provide the minimum."""
        if BUCKET in self._failures:
            self._failures[BUCKET].raiseException()
        for failure in self._failures.values():
            if failure.check(_SourceDamaged):
                failure.raiseException()
        plan = self._plan
        if len({*used, *self.next_locations(used)} - {BUCKET}) >= plan.min_copies:
            return
        failures = list(self._failures.values())
        if plan.min_copies == 1 and failures:
            failures[0].raiseException()
        for failure in failures:
            if failure.check(HistoryProtected):
                failure.raiseException()
        text = f"{plan.min_copies} copies in different zones are required, but too few nodes"
        if any(failure.check(InsufficientStorage) for failure in failures):
            raise InsufficientStorage(f"{text} have enough free space")
        raise PeerUnavailable(f"{text} are available" if plan.nodes else "no node has a disk for the content")

    async def _gather(self, work: dict[str, Deferred[Any]], used: Collection[str], keep: int = 0) -> dict[str, Any]:
        """
        Wait for a step in each location, record the failures, and return the other results.

        :param used: the locations that already have a copy.
        :param keep: the number of locations that must remain even if there are spares, because they hold the data.
        """
        plan = self._plan

        def suffice(indexes: Collection[int]) -> bool:
            remaining = [location for index, location in enumerate(work) if index in indexes]
            spares = [
                node for node in plan.nodes if node not in (*work, *self._failures) and plan.cluster.is_up(node)
            ]
            zones = {plan.cluster.topology.zone_of(each) for each in (*used, *remaining, *spares) if each != BUCKET}
            return len(remaining) >= keep and len(zones) >= plan.min_copies

        steps = [(placement_at(location), step) for location, step in work.items()]
        results = {}
        for location, outcome in zip(work, await gather_outcomes(self._context, steps, suffice), strict=True):
            if not isinstance(outcome, Failure):
                results[location] = outcome
                continue
            self._failures[location] = outcome
            if len(plan.nodes) > 1 and not outcome.check(CancelledError, _SourceDamaged):
                _log.warn(
                    "a copy of {path} can't be written to {place}: {reason}",
                    event="copy_given_up",
                    path=self._path,
                    place="S3" if location == BUCKET else f"node {location}",
                    reason=outcome.getErrorMessage(),
                )
        return results

    async def store(self, data: bytes) -> BlobRef:
        """Store content that is in memory, with one request per copy."""
        sha256 = None if self._is_single else await digest_of(data, self._context.jobs)
        return await self._add_copies([], lambda location, _: self._store_at(location, data, sha256))

    @returns_deferred
    async def _store_at(self, location: str, data: bytes, sha256: SharedDigest | None) -> BlobRef:
        context, placement = self._context, placement_at(location)
        blob_id = await context.new_blob_id(placement, is_small=True)
        backend = context.own_backend(placement) or await context.backend_at(placement)
        try:
            stored = await backend.store(blob_id, data, sha256)
        except PeerUnavailable, CancelledError:
            if context.own_backend(placement) is None:
                abandon(context, blob_id, placement)
            raise
        return BlobRef(blob_id, stored.size, stored.sha256, placement)

    async def complete(self, *committed: BlobRef) -> BlobRef:
        """Add the copies that committed content still lacks. A failure also deletes the committed ones."""
        return await self._add_copies(list(committed), self._copy_to)

    @returns_deferred
    async def _copy_to(self, location: str, copies: Sequence[BlobRef]) -> BlobRef:
        try:
            return (await copy_blob(self._context, self._path, with_copies(copies), placement_at(location))).blob
        except CorruptSource, AllCopiesMissing:
            raise _SourceDamaged(f"the new content of {self._path} was damaged on disk; upload it again") from None
        except Unreadable as error:
            raise PeerUnavailable(f"the new content of {self._path} cannot be read back: {error.reason}") from None

    async def _add_copies(
        self, copies: list[BlobRef], make: Callable[[str, Sequence[BlobRef]], Deferred[BlobRef]]
    ) -> BlobRef:
        plan = self._plan
        try:
            while True:
                used = [location_of(copy) for copy in copies]
                if self._failures or not plan.nodes:
                    self._check_possible(used)
                if not (locations := self.next_locations(used)):
                    break
                sources = tuple(copies)
                copies += (await self._gather({each: make(each, sources) for each in locations}, used)).values()
            self._check_possible(used)
            if len({(copy.size, copy.sha256) for copy in copies}) > 1:
                raise InternalError("the copies of the content differ from each other")
        except Exception:
            await discard_all(self._context, copies)
            raise
        order = [BUCKET, *plan.nodes] if plan.is_bucket_first else [*plan.nodes, BUCKET]
        return with_copies(sorted(copies, key=lambda copy: order.index(location_of(copy))))

    async def stage(self, declared_size: int | None, hashers: Sequence[Hasher], nonce: bytes | None = None) -> None:
        """
        Stage the copies.

        :param hashers: hashers to feed the content to, once. Read them after the commit.
        :param nonce: if given, each copy gets a CRC digest, and no SHA-256 is computed.
        """
        context = self._context
        delegated, shared = hashers, None
        if not self._is_single:
            self._hashers, delegated = hashers, ()
            if nonce is None:
                sha256 = hashlib.sha256()
                self._hashers, shared = (sha256, *hashers), sha256.digest
        self._check_possible(())
        is_small = declared_size is not None and declared_size <= _SMALL_BYTES
        while locations := self.next_locations(self._staged):
            ids = {each: await context.new_blob_id(placement_at(each), is_small) for each in locations}
            ids |= {each: with_slot(ids[each], self._plan.slot) for each in locations if each != BUCKET}
            work = {
                each: begin_blob(
                    context, ids[each], placement_at(each), declared_size, delegated, sha256=shared, nonce=nonce
                )
                for each in ids
            }
            for location, staged in (await self._gather(work, self._staged)).items():
                self._staged[location] = ids[location], staged
            raise_if_cancelled(list(self._failures.values()))
            self._check_possible(self._staged)

    def write(self, data: bytes) -> Deferred[None]:
        """Append to every copy. See :meth:`callfs.backends.interfaces.IStagedBlob.write`."""
        if len(self._staged) == 1 and not self._hashers:
            return next(iter(self._staged.values()))[1].write(data)
        return self._write_all(data)

    def copy_from(self, reader: IBlobReader, sha256: bytes | None) -> Deferred[int]:
        """
        Let the kernel append a blob, if it and the only new copy are on this node's disk.

        See :meth:`callfs.backends.interfaces.IStagedFile.append_file`.
        """
        (_, staged), *others = self._staged.values()
        checksums = reader.checksums if IVerifyingReader.providedBy(reader) else None
        descriptor = reader.fileno()
        if others or self._hashers or not IStagedFile.providedBy(staged) or checksums is None or descriptor is None:
            return succeed(0)
        return staged.append_file(descriptor, checksums, sha256)

    @returns_deferred
    async def _write_all(self, data: bytes) -> None:
        hashing = None
        if len(data) * len(self._hashers) > MAX_UNTHREADED_BYTES:
            hashing = self._context.jobs.run(self._hash, data)
        else:
            self._hash(data)
        work = {location: staged.write(data) for location, (_, staged) in self._staged.items()}
        written = await self._gather(work, (), keep=1)
        if hashing is not None:
            await hashing
        if len(written) < len(work):
            raise_if_cancelled(list(self._failures.values()))
            await self._drop(work.keys() - written.keys())

    def _hash(self, data: bytes) -> None:
        for hasher in self._hashers:
            hasher.update(data)

    async def _drop(self, locations: Collection[str]) -> None:
        for location in locations:
            await self._staged.pop(location)[1].abort()
        if not self._staged:
            self._failures[min(locations)].raiseException()
        self._check_possible(self._staged)

    async def commit(self) -> NewContent:
        """Make the content durable in enough locations, or in none."""
        staged = self._staged
        results = await self._gather(
            {location: each.commit() for location, (_, each) in staged.items()}, (), keep=1
        )
        for location in staged.keys() - results.keys():
            if location != BUCKET and self._failures[location].check(PeerUnavailable):
                abandon(self._context, staged[location][0], placement_at(location))
        copies = [NewContent.committed(staged[each][0], placement_at(each), results[each]).blob for each in results]
        self._staged = {location: each for location, each in staged.items() if location not in results}
        await self.abort()
        if not copies:
            self._failures[min(staged)].raiseException()
        return NewContent(await self.complete(*copies))

    @returns_deferred
    async def abort(self) -> None:
        """Discard everything that is not committed. This never fails."""
        staged, self._staged = self._staged, {}
        for _, each in staged.values():
            await each.abort()


class ShardWriter:
    """Erasure-coded content, with the interface of :class:`CopyWriter` for streams."""

    def __init__(self, context: StorageContext, plan: ShardsPlan) -> None:
        self._context = context
        self._plan = plan
        self.memory_bytes = TRANSFER_BYTES + coding_bytes(plan.placement)
        self._blob_id = new_blob_id(context.now(), context.token_bytes)  # only the shards have key numbers
        self._staged: IStagedBlob | None = None

    async def stage(self, declared_size: int | None, hashers: Sequence[Hasher], nonce: bytes | None = None) -> None:
        """See :meth:`CopyWriter.stage`."""
        plan = self._plan
        self._staged = await begin_blob(
            self._context, self._blob_id, plan.placement, declared_size, hashers, plan.targets, nonce=nonce
        )

    def write(self, data: bytes) -> Deferred[None]:
        """See :meth:`CopyWriter.write`."""
        assert self._staged is not None
        return self._staged.write(data)

    async def commit(self) -> NewContent:
        """See :meth:`CopyWriter.commit`."""
        assert self._staged is not None
        return NewContent.committed(self._blob_id, self._plan.placement, await self._staged.commit())

    def abort(self) -> Deferred[None]:
        """See :meth:`CopyWriter.abort`."""
        return succeed(None) if self._staged is None else self._staged.abort()
