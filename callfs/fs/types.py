"""The arguments and results of file operations. Those of writes are in :mod:`callfs.fs.write.spec`."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

import msgspec

from callfs.backends.interfaces import IBlobReader, prepare_read
from callfs.metadata.commands import AttributeChanges
from callfs.model import NO_PRECONDITIONS, ByteRange, Inode, Link, Preconditions, Principal
from callfs.permissions import Access
from callfs.sharing import Intent
from callfs.storage.content.copy_blob import iter_chunks


class OpenFile(msgspec.Struct, frozen=True):
    """A file's inode and a reader for its content. The caller must close the reader."""

    inode: Inode
    reader: IBlobReader

    async def chunks(self, span: ByteRange | None = None) -> AsyncGenerator[bytes]:
        """Yield the content, or a range of it."""
        span = span or ByteRange(0, self.inode.size)
        await prepare_read(self.reader, span.start, span.length)
        async with aclosing(iter_chunks(self.reader, span)) as chunks:
            async for chunk in chunks:
                yield chunk


@dataclass(frozen=True, kw_only=True)
class MoveRequest:
    """
    The changes requested by a PATCH. If ``destination`` equals ``source``, only attributes or placement change.

    See :class:`callfs.metadata.commands.Move`.

    :param is_save: whether the move can be part of an editor's save. It implies an intent.
    :param opened_at: when the client began to write the source, if that is known.
    """

    source: str
    destination: str
    overwrite: bool = False
    overwrite_tree: bool = False
    replace_directory: bool = False
    create_parents: bool = False
    directory_expected: bool = False
    attributes: AttributeChanges = AttributeChanges()
    preconditions: Preconditions = NO_PRECONDITIONS
    backend: str | None = None
    instance: str | None = None
    readers: Intent | None = None
    is_save: bool = False
    opened_at: int | None = None
    destination_if_match: tuple[str, ...] | None = None
    destination_inside: str | None = None
    min_keep: int = 0

    @property
    def may_replace(self) -> bool:
        """Whether the move may replace an entry at the destination."""
        return self.overwrite or self.overwrite_tree or self.replace_directory


class Replacement(msgspec.Struct, frozen=True):
    """
    A copy that replaces whatever is at its destination.

    :param replaced: the entry at the destination, or ``None`` if there must be none.
    :param of_source: the preconditions on the source, and the lock tokens.
    :param of_destination: the entity tags that the replaced file must have, the directory that must contain it,
        and the same lock tokens.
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
