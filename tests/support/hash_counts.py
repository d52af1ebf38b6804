"""Counts the bytes that this process passes to SHA-256, in all threads."""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch


class HashCount:
    """
    The bytes hashed so far.

    :param min_bytes: hashes of less input are not counted, which excludes signatures, tokens and record keys.
    """

    def __init__(self, min_bytes: int) -> None:
        self.min_bytes = min_bytes
        self.hashes: list[_CountingHash] = []

    @property
    def bytes(self) -> int:
        """The total input of all hashes."""
        return sum(each.size for each in self.hashes if each.size >= self.min_bytes)


class _CountingHash:
    def __init__(self, count: HashCount, real: Any, size: int = 0) -> None:
        self._count, self._real, self.size = count, real, size
        count.hashes.append(self)

    def update(self, data: bytes | memoryview) -> None:
        self.size += len(data)
        self._real.update(data)

    def copy(self) -> _CountingHash:
        return _CountingHash(self._count, self._real.copy())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


@contextmanager
def counting_sha256(min_bytes: int = 1024) -> Iterator[HashCount]:
    """Count the input of the hashes that ``hashlib.sha256`` creates within the block."""
    count, real = HashCount(min_bytes), hashlib.sha256

    def sha256(data: bytes | memoryview = b"", **options: Any) -> _CountingHash:
        return _CountingHash(count, real(data, **options), len(data))

    with patch.object(hashlib, "sha256", sha256):
        yield count
