"""The two values that describe a write: its options, and the source of its content."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Protocol

import msgspec

from callfs.backends.interfaces import Hasher
from callfs.metadata.commands import Written
from callfs.metadata.file_digests import known_sha256
from callfs.model import NO_PRECONDITIONS, Inode, Preconditions
from callfs.sharing import Intent, is_private
from callfs.storage.content.new_content import Coding as Coding

CHECKSUMS_HEADER = "oc-checksum"
"""The stored header that holds ``SHA1:hex MD5:hex``. Every write replaces it, so it never outlives the content."""

MAX_COLLECTED_BYTES = 256 * 1024
"""Bodies up to this size are collected in memory, so that each copy is stored in one step."""


@dataclass(frozen=True)
class ExpectedDigest:
    """A digest declared by the client. ``algorithm`` is a ``hashlib`` name."""

    algorithm: str
    value: bytes

    def error_details(self) -> dict[str, str]:
        """Return the details of the error that reports a mismatch."""
        return {}


def digests_of_copy(source: Inode) -> tuple[ExpectedDigest, ...]:
    """Return the digests that a file's copy must match. Without a SHA-256, only the source's reader verifies it."""
    sha256 = known_sha256(source)
    return () if sha256 is None else (ExpectedDigest("sha256", sha256),)


class WriteSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The options of a write. Resumable uploads store them as JSON, so the names of the fields never change.

    :param create_only: whether an existing entry fails the write with ``FileAlreadyExists``.
    :param size: the size in bytes that the content must have.
    :param digests: the digests that the content must have.
    :param headers: additional headers to store with the file, including its tags and user metadata.
    :param stores_checksums: whether to compute and store :data:`CHECKSUMS_HEADER`, for ownCloud clients.
    :param mode: the mode of a new file, or ``None`` for the default.
    :param mtime: the file's modification timestamp, or ``None`` for the time of the write.
    :param backend: the backend for a new file, or ``None`` for the configured default.
    :param coding: the erasure coding options for a new file, or ``None`` to follow the configuration.
    :param content_id: the entity tag of the new content, or ``None`` to generate one.
    :param readers: who should read the file, or ``None`` for the same result as ``KEEP``.
    :param save_began: when the upload began, if it can be part of an editor's save over WebDAV or SFTP.
    :param must_encrypt: whether to refuse the write unless all copies of the content are encrypted.
    """

    create_only: bool = False
    preconditions: Preconditions = NO_PRECONDITIONS
    size: int | None = None
    digests: tuple[ExpectedDigest, ...] = ()
    content_type: str | None = None
    headers: dict[str, str] | None = None
    stores_checksums: bool = False
    mode: int | None = None
    mtime: int | None = None
    backend: str | None = None
    coding: Coding | None = None
    content_id: str | None = None
    readers: Intent | None = None
    save_began: int | None = None
    must_encrypt: bool = False

    def outcome(self, written: Written) -> str | None:
        """Return the published word for who can read the result, if the client has stated an intent."""
        if self.readers is None:
            return None
        return readers_outcome(written.inode.mode, written.was_closed)


def readers_outcome(mode: int, was_closed: bool) -> str:
    """Return the published word for who can read a written file."""
    if was_closed:
        return "closed"
    return "private" if is_private(mode) else "directory"


class BodyCheck(Hasher, Protocol):
    """A hasher that compares a body with what its sender has declared."""

    def verify(self) -> None:
        """Raise an error if the complete body does not match."""


class Source(msgspec.Struct, frozen=True):
    """
    The content of a write.

    :param body: bytes if the content is already in memory, and otherwise an iterator. Iteration starts only after
        access and preconditions have been checked. If the iterator raises an error, nothing is stored.
    :param max_size: the size above which the write fails with ``PayloadTooLarge``.
    :param size: the size in bytes, if it is known in advance.
    :param final_headers: a function that returns further headers to store, once the body has been read.
    :param may_collect: whether a small body may be read before its copies are staged. This is false for a client
        that waits to hear of a full disk or a missing node before it sends the body.
    :param may_wait: whether the write may wait for memory, or be refused for lack of it.
    :param check: a check that must pass before anything is published. The jobs that store the body feed it, which
        saves a job for each chunk. It gets the body once, so the body must be an iterator.
    """

    body: bytes | AsyncIterator[bytes]
    max_size: int
    size: int | None = None
    final_headers: Callable[[], dict[str, str]] | None = None
    may_collect: bool = False
    may_wait: bool = True
    check: BodyCheck | None = None

    def chunks(self) -> AsyncIterator[bytes]:
        """Return an iterator over the body in non-empty chunks."""
        return _single_chunk(self.body) if isinstance(self.body, bytes) else self.body


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data
