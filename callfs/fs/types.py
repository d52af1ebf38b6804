"""The arguments and results of :class:`callfs.fs.filesystem.Filesystem`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

import msgspec

from callfs.backends.interfaces import IBlobReader
from callfs.metadata.commands import AttributeChanges
from callfs.model import NO_PRECONDITIONS, Inode, Link, Preconditions


@dataclass(frozen=True)
class ExpectedDigest:
    """A digest that the client announced: ``algorithm`` as ``hashlib`` calls it."""

    algorithm: str
    value: bytes


@dataclass(frozen=True, kw_only=True)
class Coding:
    """
    What a client says of keeping a new file in shards.

    :param wanted: whether it shall be.
    :param data_shards: ``None`` the configured default; ``parity_shards`` likewise.
    :param instances: the nodes for the shards; empty: any.
    """

    wanted: bool = True
    data_shards: int | None = None
    parity_shards: int | None = None
    instances: tuple[str, ...] = ()


NOT_CODED = Coding(wanted=False)


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """
    The content of a file that is being written, and what the client says of it.

    :param body: the bytes, where they are in memory already; else what brings them. Its first step is taken only
        when access and preconditions are decided. It raises what :class:`callfs.web.messages.Body` says; nothing is
        stored then.
    :param declared_size: bytes, when known beforehand.
    :param max_size: over it the upload fails with ``PayloadTooLarge``.
    :param headers: further ones that are kept with the file.
    :param backend: for a new file: where its bytes shall go; ``None`` the configured default.
    :param mode: of a new file; ``None`` the usual one.
    :param coding: for a new file: whether it shall be kept in shards, and how; ``None`` as configured.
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

    @property
    def asks_for_coding(self) -> bool:
        """Whether the client wants a new file in shards."""
        return self.coding is not None and self.coding.wanted

    def pieces(self) -> AsyncIterator[bytes]:
        """The bytes, none of the pieces empty."""
        return _piece(self.body) if isinstance(self.body, bytes) else self.body


async def _piece(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data


class OpenFile(msgspec.Struct, frozen=True):
    """A file and a reader of its bytes, which the caller closes."""

    inode: Inode
    reader: IBlobReader


@dataclass(frozen=True, kw_only=True)
class MoveRequest:
    """What a PATCH asks; ``destination`` equal to ``source`` changes attributes or placement alone."""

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


@dataclass(frozen=True)
class Page:
    """
    A page of a listing, in bytewise order of the paths.

    :param after: where the next page begins, to be handed back; ``None`` at the end.
    """

    directory: Inode
    entries: Sequence[Inode]
    after: str | None


@dataclass(frozen=True)
class IssuedLink:
    """
    A new link.

    :param expires_at: an instant.
    """

    token: str
    expires_at: int


@dataclass(frozen=True)
class FoundLink:
    """
    A link that may be used now, as far as its time and its uses go.

    :param inode: what it is for, as it is called now.
    :param random: of its token.
    """

    link: Link
    inode: Inode
    random: bytes
