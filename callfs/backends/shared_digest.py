"""The SHA-256 that a writer computes once for all copies of its content."""

import hashlib
from collections.abc import Callable
from typing import Protocol, Self

from callfs.runtime.threads import JobRunner

SharedDigest = Callable[[], bytes]
"""A function that returns the SHA-256 of the whole content. It may be called from any thread, during the commit."""

MAX_UNTHREADED_BYTES = 32 * 1024
"""Up to this size, hashing on the reactor thread is faster than waking another."""


class Sha256(Protocol):
    """The part of a ``hashlib`` object that backends use."""

    def update(self, data: bytes | memoryview, /) -> None:
        """Add the next part of the content."""

    def digest(self) -> bytes:
        """Return the digest."""

    def copy(self) -> Self:
        """Return an object with the same state."""


class _SharedSha256:
    """A hash object that skips its input, because the writer has hashed the same bytes."""

    def __init__(self, shared: SharedDigest) -> None:
        self._shared = shared

    def update(self, data: bytes | memoryview, /) -> None:
        pass

    def digest(self) -> bytes:
        return self._shared()

    def copy(self) -> Self:
        return self


def new_sha256(shared: SharedDigest | None) -> Sha256:
    """Return the hash object for one copy, which does no work if there is a shared digest."""
    return hashlib.sha256() if shared is None else _SharedSha256(shared)


async def digest_of(data: bytes, jobs: JobRunner) -> SharedDigest:
    """Hash content that is in memory."""
    if len(data) <= MAX_UNTHREADED_BYTES:
        return hashlib.sha256(data).digest
    return (await jobs.run(hashlib.sha256, data)).digest
