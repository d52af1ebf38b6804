"""
The layout of the cache's directory, and the format of its files.

An *object* is a blob or a sidecar. It consists of *blocks*, which are fetched and verified as a whole. A file
holds up to four consecutive blocks, each at a fixed offset behind a header::

    callfs-blocks/<last character of the blob ID>/<object name>.<file number>

A header has the size of the object, and a CRC-32 of the block's identity and content. It is written last, so a
block without one is merely absent. Nothing is synced, because the CRC also reveals a torn write.
"""

import errno
import os
import re
import struct
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.backends.localfs.system_calls import CachedOpener, CachedReader, open_blob
from callfs.backends.read_cache.interfaces import blob_id_of
from callfs.backends.sidecars import CHUNK_BYTES, crc32
from callfs.runtime.mounts import file_system_type

BLOCK_BYTES = CHUNK_BYTES
"""A read is verified in whole chunks anyway, so a miss fetches no more than it would without the cache."""
BLOCKS_PER_FILE = 4

BLOCKS_DIRECTORY = "callfs-blocks"
SIDECAR_SUFFIX = "s"
"""The name of a sidecar is the ID of its blob followed by this."""
FILE_NAME = re.compile(r"[0-9a-z]{26}s?\.\d+")

_HEADER = struct.Struct(">QI")
_SLOT_BYTES = _HEADER.size + BLOCK_BYTES
_WRITE_FLAGS = os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
_LOCAL_FILE_SYSTEMS = frozenset(("ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "tmpfs", "overlay"))
"""On others, such as NFS and FUSE, opening a file can block although the kernel has cached its name."""


class Block(msgspec.Struct, frozen=True):
    """The content of a block, and the size of its object."""

    data: bytes
    object_size: int


def block_count(size: int) -> int:
    """Return the number of blocks that cover ``size`` bytes."""
    return -(-size // BLOCK_BYTES)


def file_name(name: str, index: int) -> str:
    """Return the name of the file that holds a block."""
    return f"{name}.{index // BLOCKS_PER_FILE}"


def full_file_bytes(index: int, object_size: int) -> int:
    """Return the size that a block's file has once all its blocks are written."""
    start = (index - index % BLOCKS_PER_FILE) * BLOCK_BYTES
    return min(object_size - start, BLOCKS_PER_FILE * BLOCK_BYTES) + BLOCKS_PER_FILE * _HEADER.size


def _offset(index: int) -> int:
    return index % BLOCKS_PER_FILE * _SLOT_BYTES


def _checksum_header(name: str, index: int, block: Block) -> bytes:
    identity = crc32(f"{name} {index} {block.object_size}".encode(), 0)
    return _HEADER.pack(block.object_size, crc32(block.data, identity))


def _is_written(header: bytes) -> bool:
    return len(header) == _HEADER.size and any(header)


class BlockFiles:
    """
    The files in a cache's directory. All methods block and are thread-safe, except for :meth:`read_now`.

    :ivar blocks_path: the directory of the subdirectories.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.blocks_path = str(directory / BLOCKS_DIRECTORY)
        self._opener = CachedOpener()
        self._page_cache = CachedReader(BLOCK_BYTES)
        self._is_local: bool | None = None

    def path(self, file: str) -> str:
        """Return the path of a file."""
        return f"{self.blocks_path}/{blob_id_of(file)[-1]}/{file}"

    def read_now(self, name: str, index: int) -> Block | None:
        """Return a block if it is intact and in the page cache. This never waits or fails."""
        with suppress(OSError):
            if self._is_local and (descriptor := self._opener.open(self.path(file_name(name, index)))) is not None:
                return self._read_and_close(descriptor, name, index, is_waiting=False)
        return None

    def read(self, name: str, index: int) -> Block | None:
        """
        Return a block, or ``None`` if it is absent.

        :raises OSError: the block is damaged or unreadable.
        """
        if self._is_local is None:
            self._is_local = file_system_type(str(self.directory)) in _LOCAL_FILE_SYSTEMS
        try:
            descriptor = open_blob(self.path(file_name(name, index)))
        except FileNotFoundError:
            return None
        return self._read_and_close(descriptor, name, index, is_waiting=True)

    def _read_and_close(self, descriptor: int, name: str, index: int, is_waiting: bool) -> Block | None:
        def read(offset: int, length: int) -> bytes:
            if is_waiting:
                return os.pread(descriptor, length, offset)
            return self._page_cache.read(descriptor, offset, length)

        try:
            if not _is_written(header := read(_offset(index), _HEADER.size)):
                return None
            object_size, _ = _HEADER.unpack(header)
            length = max(0, min(object_size - index * BLOCK_BYTES, BLOCK_BYTES))
            block = Block(read(_offset(index) + _HEADER.size, length), object_size)
        finally:
            os.close(descriptor)
        if header != _checksum_header(name, index, block):
            raise OSError(errno.EBADMSG, "a block is damaged", self.path(file_name(name, index)))
        return block

    def first_written(self, name: str, start: int, end: int) -> int | None:
        """Return the first block in a range of indexes that has been written, without verifying it."""
        for first in range(start - start % BLOCKS_PER_FILE, end, BLOCKS_PER_FILE):
            with suppress(OSError):
                descriptor = open_blob(self.path(file_name(name, first)))
                try:
                    for index in range(max(first, start), min(first + BLOCKS_PER_FILE, end)):
                        if _is_written(os.pread(descriptor, _HEADER.size, _offset(index))):
                            return index
                finally:
                    os.close(descriptor)
        return None

    def write(self, file: str, blocks: list[tuple[str, int, Block]]) -> None:
        """
        Write blocks into their file, unless it has been deleted.

        :param blocks: the object's name, the index and the content of each.
        :raises OSError: the disk is full or has failed.
        """
        try:
            descriptor = os.open(self.path(file), _WRITE_FLAGS)
        except FileNotFoundError:
            return
        try:
            for name, index, block in blocks:
                if os.pwrite(descriptor, block.data, _offset(index) + _HEADER.size) < len(block.data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path(file))
                os.pwrite(descriptor, _checksum_header(name, index, block), _offset(index))
        finally:
            os.close(descriptor)
