"""The content of an open file: a stored version, and the blocks that differ from it."""

from collections.abc import AsyncIterator
from contextlib import suppress

from callfs.backends.interfaces import IBlobReader, IScratchFile, IScratchSpace, prepare_read
from callfs.errors import CallFSError, Conflict, ContentLost, FileNotFound, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.fs.read import open_by_id
from callfs.model import Inode
from callfs.telemetry.waits import Cause, counted

BLOCK_BYTES = 128 * 1024
_MEMORY_BLOCKS = 2
MEMORY_BYTES = _MEMORY_BLOCKS * BLOCK_BYTES
"""The changes that are held in memory. Further ones go to a scratch file."""

_CHUNK_BYTES = 4 * BLOCK_BYTES


class Version:
    """
    A reader of one version of a file's content. The caller has checked the permission to read it.

    :param reader: the open content, or ``None`` to open it on demand.
    """

    def __init__(self, context: FileContext, inode: Inode, reader: IBlobReader | None = None) -> None:
        self.inode = inode
        self._context = context
        self._reader = reader

    async def read(self, offset: int, length: int) -> bytes:
        """Return a range that lies within the content."""
        try:
            return await self._read(self._reader or await self._reopen(), offset, length)
        except PeerUnavailable, ContentLost:
            # Only a relocation justifies another attempt. It would otherwise hide a failed check of the digest.
            current = await self._context.metadata.get_by_id(self.inode.id)
            if current is None or current.blob == self.inode.blob:
                raise
        return await self._read(await self._reopen(), offset, length)

    async def pin(self) -> bool:
        """
        Open the content now, so that it outlives its replacement.

        :return: false if it has been replaced or deleted already. Any other error is left to the first read.
        """
        if self._reader is None:
            try:
                await self._reopen()
            except CallFSError as error:
                return not isinstance(error, Conflict)
        return True

    async def _read(self, reader: IBlobReader, offset: int, length: int) -> bytes:
        if not offset:
            await prepare_read(reader, 0, reader.size)  # a file that is known to be damaged then fails at once
        data: bytes = await counted(Cause.STORAGE, reader.read(offset, length))
        if len(data) != length:
            raise PeerUnavailable(f"the content of {self.inode.path} ended unexpectedly")
        return data

    async def _reopen(self) -> IBlobReader:
        with suppress(FileNotFound):
            opened = await open_by_id(self._context, self.inode.id)
            if opened.inode.content_id == self.inode.content_id:
                self.close()
                self.inode, self._reader = opened.inode, opened.reader
                return opened.reader
            opened.reader.close()
        raise Conflict(f"{self.inode.path} was replaced or deleted while it was open; open it again")

    def close(self) -> None:
        """Release the content."""
        if self._reader is not None:
            self._reader.close()
            self._reader = None


class StagedCopy:
    """
    A copy-on-write copy of a version. Only one coroutine may use it at a time.

    A changed block holds its whole content. Bytes that are in neither a changed block nor the base are zero.

    :ivar base_bytes: the length of the prefix of the base that no truncation has removed.
    """

    def __init__(self, scratch: IScratchSpace, base: Version | None) -> None:
        self.base = base
        self.size = self.base_bytes = 0 if base is None else base.inode.size
        self._space = scratch
        self._scratch: IScratchFile | None = None
        self._in_memory: dict[int, bytearray] = {}
        """Changed blocks by index, least recently written first. They take precedence over ``_on_disk``."""
        self._on_disk: dict[int, int] = {}
        """The valid length of each block in the scratch file."""
        self._slots: set[int] = set()

    @property
    def disk_bytes(self) -> int:
        """The space that the copy occupies on the disk."""
        return len(self._slots) * BLOCK_BYTES

    async def read(self, offset: int, length: int) -> bytes:
        """Return a range, or fewer bytes if the content ends first."""
        end = min(offset + length, self.size)
        if not self._in_memory and not self._on_disk:
            return await self._read_unchanged(offset, end)
        parts = []
        while offset < end:
            index, start = divmod(offset, BLOCK_BYTES)
            count = min(end - offset, BLOCK_BYTES - start)
            if index in self._in_memory or index in self._on_disk:
                parts.append(bytes((await self._block(index))[start : start + count]).ljust(count, b"\0"))
            else:
                parts.append(await self._read_unchanged(offset, offset + count))
            offset += count
        return b"".join(parts)

    async def chunks(self, start: int = 0) -> AsyncIterator[bytes]:
        """Yield the content from an offset on."""
        base = self.base if start < self.base_bytes else None
        # A base without checksums is verified by reading its first and its last byte.
        if base is not None:
            await base.read(0, 1)
        for offset in range(start, self.size, _CHUNK_BYTES):
            yield await self.read(offset, _CHUNK_BYTES)
        if base is not None:
            await base.read(base.inode.size - 1, 1)

    async def write(self, offset: int, data: bytes) -> None:
        """Write at any offset."""
        self.size = max(self.size, offset + len(data))
        rest = memoryview(data)
        while rest:
            index, start = divmod(offset, BLOCK_BYTES)
            part, rest = rest[: BLOCK_BYTES - start], rest[BLOCK_BYTES - start :]
            block = bytearray() if len(part) == BLOCK_BYTES else await self._block(index)
            block.extend(bytes(max(0, start - len(block))))
            block[start : start + len(part)] = part
            self._in_memory.pop(index, None)
            self._in_memory[index] = block
            if len(self._in_memory) > _MEMORY_BLOCKS:
                await self._spill(next(iter(self._in_memory)))
            offset += len(part)

    def resize(self, size: int) -> None:
        """Truncate the content, or extend it with zeros."""
        if size < self.size:
            last, length = divmod(size, BLOCK_BYTES)
            self._in_memory = {i: b[:length] if i == last else b for i, b in self._in_memory.items() if i <= last}
            self._on_disk = {i: min(n, length) if i == last else n for i, n in self._on_disk.items() if i <= last}
            self.base_bytes = min(self.base_bytes, size)
        self.size = size

    async def close(self) -> None:
        """Discard the changes and release the base."""
        self._in_memory, self._on_disk, self._slots = {}, {}, set()
        if self.base is not None:
            self.base.close()
        scratch, self._scratch = self._scratch, None
        if scratch is not None:
            await scratch.close()

    async def _read_unchanged(self, offset: int, end: int) -> bytes:
        count = min(end, self.base_bytes) - offset
        data = await self.base.read(offset, count) if self.base is not None and count > 0 else b""
        return data.ljust(end - offset, b"\0")

    async def _block(self, index: int) -> bytearray:
        if index in self._in_memory:
            return self._in_memory[index]
        if self._scratch is not None and index in self._on_disk:
            return bytearray((await self._scratch.read_block(index))[: self._on_disk[index]])
        start = index * BLOCK_BYTES
        return bytearray(await self._read_unchanged(start, min(start + BLOCK_BYTES, self.base_bytes)))

    async def _spill(self, index: int) -> None:
        if self._scratch is None:
            self._scratch = self._space.create(BLOCK_BYTES)
        block = bytes(self._in_memory[index])
        await self._scratch.write_block(index, block)
        del self._in_memory[index]
        self._on_disk[index] = len(block)
        self._slots.add(index)
