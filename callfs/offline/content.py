"""Produces the verified content of a file from its inline data, copies or shards, wherever they are."""

import os
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from callfs.backends.crc_hasher import hasher_for
from callfs.encryption.files import FileDamaged, digest_name, open_blob_file
from callfs.encryption.files import ReadAt as ReadAt
from callfs.encryption.inline import from_stored
from callfs.encryption.keys import Keyring
from callfs.ids import key_number, with_key_number
from callfs.metadata.export_format import InodeRecord
from callfs.model import BlobRef, ErasurePlacement, InlinePlacement, LocalPlacement, Placement
from callfs.offline.catalog import blobs_needed
from callfs.storage.erasure.codec import decode, encode
from callfs.storage.erasure.stripes import ChunkChecksums, Stripes, StripeSplitter

Chunks = Generator[bytes]

_READ_BYTES = 1 << 20


class ContentUnreadable(OSError):
    """
    No intact content was found. The message names what was tried.

    :ivar read_errno: the system's error number if a read has failed, so that the content may still be intact.
    """

    def __init__(self, message: str, read_errno: int | None = None) -> None:
        super().__init__(message)
        self.read_errno = read_errno


class _Problem(NamedTuple):
    """The reason why a place did not provide a copy or shard."""

    place: str
    reason: str
    read_errno: int | None = None


class RemoteBlobs(Protocol):
    """Blocking access to the blobs in the bucket or on other nodes."""

    def reaches(self, placement: Placement) -> bool:
        """Return whether there is a client for a location."""

    def open_blob(self, blob: BlobRef) -> AbstractContextManager[ReadAt]:
        """Open a copy or shard in such a location."""


class _Piece(NamedTuple):
    """A place that has, or may have, a copy or shard."""

    place: str
    open: Callable[[], AbstractContextManager[ReadAt]]


class ContentReader:
    """
    A reader of file content. Its methods block, and several threads may call them.

    :param directories: data directories and backups, which are searched before any server is asked.
    :param services: the clients for the bucket and the other nodes.
    :param hint: a sentence for the error about content that cannot be read.
    :param keys: the confirmed keys of the content and of all the directories.
    """

    def __init__(
        self,
        directories: Sequence[Path],
        services: RemoteBlobs | None = None,
        hint: str = "",
        keys: Keyring | None = None,
    ) -> None:
        self._keys = keys or Keyring()
        self._hint = hint and f". {hint}"
        self._directories = [str(each) for each in directories]
        self._services = services

    def may_be_remote(self, content: BlobRef) -> bool:
        """Return whether reading content may involve a server."""
        services = self._services
        return services is not None and any(services.reaches(each.placement) for each in content.stored_blobs())

    def has_pieces(self, content: BlobRef) -> bool:
        """Return whether there are enough copies or shards for a file, without reading them."""
        found, needed = set(), blobs_needed(content)
        for number, _ in self._pieces(content, []):
            found.add(number)
            if len(found) >= needed:
                return True
        return any(self._files(*self._digest_names(content)))

    def can_read(self, file: InodeRecord) -> bool:
        """Read a file, and return whether it is intact."""
        try:
            self.read(file, lambda chunks: deque(chunks, 0))
        except ContentUnreadable:
            return False
        return True

    def read(self, file: InodeRecord, consume: Callable[[Chunks], object]) -> Callable[[], Chunks]:
        """
        Pass a file's content to ``consume``, which must read all of it.

        If the content proves to be damaged, the chunks raise an error and ``consume`` is called with the next copy.

        :return: a function that reads and verifies the intact copy again.
        :raises ContentUnreadable: there is no intact copy.
        """
        content = file.inode.blob
        assert content is not None
        problems: list[_Problem] = []
        for place, produce in self._candidates(content, file.content, problems):
            try:
                with closing(_verified(produce, content)) as chunks:
                    consume(chunks)
            except ContentUnreadable as error:
                problems.append(_Problem(place, str(error), error.read_errno))
            else:
                return partial(_verified, produce, content)
        tried = "; ".join(dict.fromkeys(f"{each.place}: {each.reason}" for each in problems))
        read_errno = next((each.read_errno for each in problems if each.read_errno), None)
        raise ContentUnreadable(f"cannot read the content ({tried}){self._hint}", read_errno)

    def _candidates(
        self, content: BlobRef, inline_data: bytes, problems: list[_Problem]
    ) -> Iterator[tuple[str, Callable[[], Chunks]]]:
        if isinstance(content.placement, InlinePlacement):
            yield "in the metadata", partial(self._read_inline, content.id, inline_data)
        elif isinstance(content.placement, ErasurePlacement):
            yield (
                "shards",
                partial(self._decode, content, inline_data, partial(self._pieces, content, problems), problems),
            )
            # A cluster backup stores equal content only once, which may be as the copy of another file.
            for piece in self._files(*self._digest_names(content)):
                yield piece.place, partial(_read_copy, piece, content.size)
            # The chunk checksums may be what is damaged.
            if self.has_pieces(content):
                blobs = content.stored_blobs()
                whole = [each for each in self._pieces(content, []) if _is_whole(each[1], blobs[each[0]])]
                if len(whole) >= blobs_needed(content):
                    yield "shards", partial(self._decode, content, b"", whole.__iter__, problems)
        else:
            for _, piece in self._pieces(content, problems):
                yield piece.place, partial(_read_copy, piece, content.size)

    def _pieces(self, content: BlobRef, problems: list[_Problem]) -> Iterator[tuple[int, _Piece]]:
        """Yield each piece with its position in ``stored_blobs``, local ones first. Add absent ones to problems."""
        blobs, found = content.stored_blobs(), set()
        for number, blob in enumerate(blobs):
            # The orphan sweep may have quarantined a blob.
            for piece in self._files(*self._id_names(blob), *self._digest_names(blob), f"aside/{blob.id}"):
                found.add(number)
                yield number, piece
        for number, blob in enumerate(blobs):
            place = f"node {blob.placement.instance_id}" if isinstance(blob.placement, LocalPlacement) else "S3"
            if self._services is not None and self._services.reaches(blob.placement):
                yield number, _Piece(place, partial(self._services.open_blob, blob))
            elif number not in found and isinstance(blob.placement, LocalPlacement):
                advice = "so add a data directory or backup of that node with --data-dir"
                problems.append(_Problem(place, f"blob {blob.id} is in none of the given directories, {advice}"))
            elif number not in found:
                problems.append(
                    _Problem(place, "not searched, so select a configuration that has the bucket with -c")
                )

    def _read_inline(self, blob_id: str, stored: bytes) -> Chunks:
        if (number := key_number(blob_id)) and number not in self._keys.confirmed:
            raise OSError(f"its ID names the encryption key {number}, which the store had not used")
        if (content := from_stored(self._keys, blob_id, stored)) is None:
            raise OSError("damaged")
        yield content

    def _id_names(self, blob: BlobRef) -> list[str]:
        """Return the possible names of a blob in a data directory or a node backup, which may have encrypted it."""
        numbers = () if key_number(blob.id) else self._keys.confirmed
        return [_in_tree(blob.id), *(_in_tree(with_key_number(blob.id, number)) for number in numbers)]

    def _digest_names(self, blob: BlobRef) -> list[str]:
        """Return the possible names of a blob in a cluster backup."""
        keys = self._keys.confirmed.values()
        return [_in_tree(blob.sha256.hex()), *(_in_tree(digest_name(key, blob.sha256)) for key in keys)]

    def _files(self, *names: str) -> Iterator[_Piece]:
        """Yield the files that have one of these names in one of the directories."""
        for directory in self._directories:
            for name in names:
                if _may_exist(path := f"{directory}/{name}"):
                    yield _Piece(path, partial(open_blob_file, path, self._keys))

    def _decode(
        self,
        content: BlobRef,
        checksums: bytes,
        find: Callable[[], Iterator[tuple[int, _Piece]]],
        problems: list[_Problem],
    ) -> Chunks:
        """Decode each stripe from the first chunks that match their checksums, if any. Shards are opened lazily."""
        layout = content.placement
        assert isinstance(layout, ErasurePlacement)
        stripes, expected = Stripes(layout, content.size), ChunkChecksums(checksums, layout.total_shards)
        pieces = find()
        opened: list[tuple[int, str, ReadAt]] = []

        def shards() -> Iterator[tuple[int, str, ReadAt]]:
            yield from list(opened)
            for number, piece in pieces:
                try:
                    opened.append((content.shards[number].index, piece.place, stack.enter_context(piece.open())))
                except OSError as error:
                    problems.append(_Problem(piece.place, _reason(error), _read_errno(error)))
                else:
                    yield opened[-1]

        with ExitStack() as stack:
            for stripe in range(stripes.count):
                chunks: dict[int, bytes] = {}
                length = stripes.chunk_length(stripe)
                for shard in shards():
                    index, place, read = shard
                    if index in chunks:
                        continue
                    try:
                        chunk = read(stripes.chunk_offset(stripe), length)
                        if len(chunk) != length or (checksums and not expected.is_intact(chunk, stripe, index)):
                            raise OSError("damaged")
                    except OSError as error:
                        if (problem := _Problem(place, _reason(error), _read_errno(error))) not in problems:
                            problems.append(problem)
                        # Its other chunks may still be needed, but it is tried last from now on.
                        opened.remove(shard)
                        opened.append(shard)
                        continue
                    chunks[index] = chunk
                    if len(chunks) == layout.data_shards:
                        break
                else:
                    raise OSError(f"{len(chunks)} intact, but {layout.data_shards} are needed")
                yield b"".join(decode(chunks, layout.data_shards, layout.total_shards))[: stripes.length(stripe)]


def encode_stripes(buffers: Chunks, content: BlobRef, indexes: Sequence[int]) -> Iterator[list[bytes]]:
    """Yield the chunks of some shards of an erasure-coded file, stripe by stripe, given its content."""
    layout = content.placement
    assert isinstance(layout, ErasurePlacement)
    stripes, pending = Stripes(layout, content.size), bytearray()
    for stripe in range(stripes.count):
        length = stripes.length(stripe)
        while len(pending) < length and (buffer := next(buffers, b"")):
            pending += buffer
        data = StripeSplitter([bytes(pending[:length])]).next_stripe(layout)
        del pending[:length]
        yield [bytes(chunk) for chunk in encode(data, layout.total_shards, indexes)]
    deque(buffers, 0)  # the content is verified at its end


def _is_whole(piece: _Piece, blob: BlobRef) -> bool:
    try:
        deque(_verified(partial(_read_copy, piece, blob.size), blob), 0)
    except ContentUnreadable:
        return False
    return True


def _in_tree(name: str) -> str:
    return f"blobs/{name[-2:]}/{name}"


def _verified(produce: Callable[[], Chunks], content: BlobRef) -> Chunks:
    """Yield content, and raise :class:`ContentUnreadable` instead of ending if it is not intact."""
    hasher = hasher_for(content.sha256)
    try:
        with closing(produce()) as chunks:
            for chunk in chunks:
                hasher.update(chunk)
                yield chunk
    except OSError as error:
        raise ContentUnreadable(_reason(error), _read_errno(error)) from error
    if hasher.digest() != content.sha256:
        raise ContentUnreadable("damaged")


def _read_copy(piece: _Piece, size: int) -> Chunks:
    with piece.open() as read:
        offset = 0
        while offset < size and (chunk := read(offset, min(_READ_BYTES, size - offset))):
            offset += len(chunk)
            yield chunk


def _may_exist(path: str) -> bool:
    """Return false only for a missing file, so that any other error is reported when the file is opened."""
    try:
        os.lstat(path)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return True


def _read_errno(error: OSError) -> int | None:
    return None if isinstance(error, FileNotFoundError | FileDamaged) else error.errno


def _reason(error: OSError) -> str:
    return "missing" if isinstance(error, FileNotFoundError) else error.strerror or str(error)
