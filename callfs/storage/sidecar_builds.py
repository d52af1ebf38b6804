"""
Builds the missing sidecar of a blob before any of its content is sent.

Only the blob's digest can verify content without a sidecar, so a build reads the whole blob. All readers in a
process share one build. It continues after they have given up, so that a retry succeeds whatever the blob's size.
"""

from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass, field

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.interfaces import IReactorTime

from callfs.backends.crc_hasher import hasher_for
from callfs.backends.interfaces import BeingVerified, BlobDamaged, IBlobBackend, IBlobReader, ISidecarBackend
from callfs.backends.sidecars import CHUNK_BYTES, BlobHasher, Checksums, parse_sidecar
from callfs.model import BlobRef
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.runtime.threads import JobRunner

HASH_STEP_BYTES = 4 * CHUNK_BYTES

_CONCURRENT_BUILDS = 2
_LARGE_BYTES = 64 << 20
"""Larger blobs have a queue of their own, so that a photo does not wait for a disk image."""

_DAMAGE_SECONDS = 3600
"""How long a blob that failed its build is refused without being read again. An intact sidecar ends that sooner."""
_MAX_RESULT_BYTES = 4 << 20
"""The memory for results that no sidecar holds. It covers 256 GiB of content. The newest result always stays."""
_ENTRY_BYTES = 512

Pace = Callable[[int], Awaitable[object]]
"""A function that is awaited with the number of bytes after each read, to limit the rate."""


@dataclass
class _Build:
    """A queued or running build. ``ended`` fires once it has an ``outcome``."""

    hashed_bytes: int = 0
    outcome: Checksums | Exception | None = None
    ended: Signal = field(default_factory=Signal)


class SidecarBuilds:
    """The builds of one process."""

    def __init__(self) -> None:
        self._builds: dict[str, _Build] = {}
        self._slots = {is_large: DeferredSemaphore(_CONCURRENT_BUILDS) for is_large in (False, True)}
        # By blob ID, oldest first: checksums that the backend did not store, or the time when damage was found.
        self._results: dict[str, Checksums | float] = {}
        self._result_bytes = 0

    async def build(
        self, backend: IBlobBackend, blob: BlobRef, jobs: JobRunner, clock: IReactorTime, wait_seconds: float
    ) -> Checksums:
        """
        Verify a blob of several chunks that has no sidecar, and return its checksums.

        :param backend: this node's disk, or the bucket without its read cache.
        :raises BeingVerified: the build takes longer than ``wait_seconds``. It continues.
        :raises BlobDamaged: the blob does not match its digest.
        :raises callfs.backends.interfaces.BlobMissing: the blob does not exist.
        :raises callfs.errors.PeerUnavailable: the backend or disk failed.
        """
        result = self._results.get(blob.id)
        if isinstance(result, Checksums):
            return result
        if result is not None and clock.seconds() < result + _DAMAGE_SECONDS:
            raise BlobDamaged
        if (build := self._builds.get(blob.id)) is None:
            build = self._builds[blob.id] = _Build()
            Deferred.fromCoroutine(self._run(build, backend, blob, jobs, clock))
        if build.outcome is None:
            await with_timeout(build.ended.wait(), wait_seconds, clock, lambda: _unfinished(build, blob))
        if isinstance(build.outcome, Exception):
            raise build.outcome
        assert build.outcome is not None
        return build.outcome

    async def _run(
        self, build: _Build, backend: IBlobBackend, blob: BlobRef, jobs: JobRunner, clock: IReactorTime
    ) -> None:
        try:
            async with self._slots[blob.size > _LARGE_BYTES]:
                # Another process may have stored it meanwhile, or the reader had a bad one from the read cache.
                stored = await stored_checksums(backend, blob)
                build.outcome = stored or await self._hash(build, backend, blob, jobs)
        except Exception as error:
            if isinstance(error, BlobDamaged):
                self._remember(blob.id, clock.seconds())
            build.outcome = error
        del self._builds[blob.id]
        build.ended.fire()

    async def _hash(self, build: _Build, backend: IBlobBackend, blob: BlobRef, jobs: JobRunner) -> Checksums:
        async def count(length: int) -> None:
            build.hashed_bytes += length

        with closing(await backend.open(blob.id)) as reader:
            sidecar = await compute_sidecar(reader, jobs, blob, count)
        checksums = parse_sidecar(sidecar, blob.size, blob.sha256)
        assert checksums is not None
        await store_sidecar(backend, blob, sidecar)
        if await stored_checksums(backend, blob) is None:  # the disk is full, or the bucket's policy forbids it
            self._remember(blob.id, checksums)
        return checksums

    def _remember(self, blob_id: str, result: Checksums | float) -> None:
        self._forget(blob_id)
        while self._results and self._result_bytes + _cost(result) > _MAX_RESULT_BYTES:
            self._forget(next(iter(self._results)))
        self._results[blob_id] = result
        self._result_bytes += _cost(result)

    def _forget(self, blob_id: str) -> None:
        if (result := self._results.pop(blob_id, None)) is not None:
            self._result_bytes -= _cost(result)


def _cost(result: Checksums | float) -> int:
    return _ENTRY_BYTES + (len(result.packed) if isinstance(result, Checksums) else 0)


def _unfinished(build: _Build, blob: BlobRef) -> BeingVerified:
    return BeingVerified(
        "the file's checksums are missing, so its whole content is being verified before any is sent "
        f"({100 * build.hashed_bytes // blob.size}% done); try again later"
    )


async def stored_checksums(backend: IBlobBackend, blob: BlobRef) -> Checksums | None:
    """
    Return the checksums in a blob's sidecar, or ``None`` if it has no usable one.

    :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
    """
    if not ISidecarBackend.providedBy(backend):
        return None
    return parse_sidecar(await backend.read_sidecar(blob.id), blob.size, blob.sha256)


async def store_sidecar(backend: IBlobBackend, blob: BlobRef, sidecar: bytes | None) -> None:
    """Store a sidecar that was computed from intact content, if the backend supports that."""
    if sidecar is not None and ISidecarBackend.providedBy(backend):
        await backend.write_sidecar(blob.id, sidecar)


async def compute_sidecar(
    reader: IBlobReader, jobs: JobRunner, blob: BlobRef, pace: Pace | None = None
) -> bytes | None:
    """
    Read a blob in full, and return its sidecar, or ``None`` if it needs none.

    :raises BlobDamaged: the blob does not match its digest. A sidecar would make the damage look intact.
    """
    hasher = BlobHasher(hasher_for(blob.sha256))
    while hasher.size < reader.size and (data := await reader.read(hasher.size, HASH_STEP_BYTES)):
        hashing: Deferred[None] = jobs.run(hasher.update, data)
        await hashing
        if pace is not None:
            await pace(len(data))
    if hasher.digest() != blob.sha256:
        raise BlobDamaged
    return hasher.sidecar()
