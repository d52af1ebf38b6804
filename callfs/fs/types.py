"""The arguments and results of :class:`callfs.fs.filesystem.Filesystem`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from callfs.backends.interfaces import IBlobReader
from callfs.metadata.commands import AttributeChanges
from callfs.model import NO_PRECONDITIONS, Inode, Link, Preconditions, Principal
from callfs.permissions import Access


@dataclass(frozen=True)
class ExpectedDigest:
    """A digest declared by the client. ``algorithm`` is a ``hashlib`` name."""

    algorithm: str
    value: bytes


@dataclass(frozen=True, kw_only=True)
class Coding:
    """
    A client's erasure coding options for a new file.

    :param wanted: whether to erasure-code the file.
    :param data_shards: the number of data shards, or ``None`` for the configured default.
    :param parity_shards: the number of parity shards, or ``None`` for the configured default.
    :param instances: the nodes that may hold shards. If empty, any node may.
    """

    wanted: bool = True
    data_shards: int | None = None
    parity_shards: int | None = None
    instances: tuple[str, ...] = ()


NOT_CODED = Coding(wanted=False)


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """
    The content of a file being written, and the client's options for it.

    :param body: the content, as bytes if it is already in memory and otherwise as an iterator. Iteration starts
        only after access and preconditions have been checked. The iterator raises the errors documented in
        :class:`callfs.web.messages.Body`, in which case nothing is stored.
    :param declared_size: the size in bytes, if known in advance.
    :param max_size: the size above which the upload fails with ``PayloadTooLarge``.
    :param headers: additional headers to store with the file.
    :param backend: the backend for a new file, or ``None`` for the configured default.
    :param mode: the mode of a new file, or ``None`` for the default.
    :param mtime: the file's modification timestamp, or ``None`` for the time of the write.
    :param succeeds: the ID of a file whose links pass to the written file. They stay during a rolling upgrade.
    :param coding: the erasure coding options for a new file, or ``None`` to follow the configuration.
    :param stores_checksums: whether to compute and store the checksums of :mod:`callfs.fs.write.checksums`.
    :param final_headers: a function that returns further headers to store, once the body has been read.
    """

    body: bytes | AsyncIterator[bytes]
    max_size: int
    declared_size: int | None = None
    content_type: str | None = None
    headers: dict[str, str] | None = None
    digests: tuple[ExpectedDigest, ...] = ()
    preconditions: Preconditions = NO_PRECONDITIONS
    backend: str | None = None
    coding: Coding | None = None
    mode: int | None = None
    mtime: int | None = None
    succeeds: str | None = None
    stores_checksums: bool = False
    final_headers: Callable[[], dict[str, str]] | None = None

    @property
    def requests_coding(self) -> bool:
        """Whether the client requests erasure coding for a new file."""
        return self.coding is not None and self.coding.wanted

    def chunks(self) -> AsyncIterator[bytes]:
        """Return an iterator over the body in non-empty chunks."""
        return _single_chunk(self.body) if isinstance(self.body, bytes) else self.body


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data


class OpenFile(msgspec.Struct, frozen=True):
    """A file's inode and a reader for its content. The caller must close the reader."""

    inode: Inode
    reader: IBlobReader


@dataclass(frozen=True, kw_only=True)
class MoveRequest:
    """
    The changes requested by a PATCH. If ``destination`` equals ``source``, only attributes or placement change.

    During a rolling upgrade, ``succeeds`` has no effect, and ``destination_if_match`` is checked before the move
    instead of in its transaction. See :class:`callfs.metadata.commands.Move`.
    """

    source: str
    destination: str
    overwrite: bool = False
    overwrite_tree: bool = False
    create_parents: bool = False
    directory_expected: bool = False
    attributes: AttributeChanges = AttributeChanges()
    preconditions: Preconditions = NO_PRECONDITIONS
    backend: str | None = None
    instance: str | None = None
    succeeds: str | None = None
    destination_if_match: tuple[str, ...] | None = None


class Replacement(msgspec.Struct, frozen=True):
    """
    A move or copy that replaces whatever is at its destination.

    :param replaced: the entry at the destination, or ``None`` if there must be none.
    :param of_source: the preconditions on the source, and the lock tokens.
    :param of_destination: the entity tags that the replaced file must have, and the same lock tokens.
    """

    source: Inode
    destination: str
    replaced: Inode | None = None
    of_source: Preconditions = NO_PRECONDITIONS
    of_destination: Preconditions = NO_PRECONDITIONS


@dataclass(frozen=True)
class Page:
    """
    One page of a listing, in bytewise path order.

    :param after: the cursor for the next page, or ``None`` on the last page.
    :param directories: the principal's access to the listed directory, and to the parents of entries as far as the
        listing has determined it, by path.
    """

    directory: Inode
    entries: Sequence[Inode]
    after: str | None
    directories: Mapping[str, Access]


@dataclass(frozen=True)
class IssuedLink:
    """
    A newly issued link.

    :param expires_at: the expiry timestamp.
    """

    token: str
    expires_at: int


@dataclass(frozen=True)
class FoundLink:
    """
    A link that has not expired and has uses left.

    :param inode: the link's target, with its current path.
    :param random: the random part of the link's token.
    :param creator: the principal whose permissions apply to requests through the link.
    """

    link: Link
    inode: Inode
    random: bytes
    creator: Principal
