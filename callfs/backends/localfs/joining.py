"""
Joins the parts of an upload into a blob with a CRC digest.

Leading parts that fill a shared file are neither read nor written: the file becomes the blob, and their checksums
become its own. The kernel copies the other parts, which are verified.
"""

import os

from callfs.backends.interfaces import CommittedBlob, Joining, Part
from callfs.backends.localfs import slots
from callfs.backends.localfs.sidecar_files import read_sidecar
from callfs.backends.localfs.staged_file import Disk, StagedFile
from callfs.backends.localfs.upload import LocalStagedBlob
from callfs.backends.sidecars import Checksums, parse_sidecar
from callfs.crc_digests import crc_digest
from callfs.ids import content_range
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import ThreadRunner


class Join:
    """
    One call of :meth:`callfs.backends.interfaces.IJoiningDisk.join_parts`.

    :ivar file: the file of the new blob.
    """

    def __init__(self, disk: Disk, jobs: ThreadRunner, blob_id: str, joining: Joining) -> None:
        self._layout = disk.layout
        self._allocator = disk.allocator
        self._jobs = jobs
        self._joining = joining
        self._digest = b""
        self.file = StagedFile(disk, blob_id, joining.size, (), self._crc_digest)

    @returns_deferred
    async def run(self, staged: LocalStagedBlob) -> CommittedBlob | None:
        """Fill and commit the staged blob of :attr:`file`, or discard it. This must not be cancelled."""
        try:
            if (remaining := await staged.run_job(self._start)) is None:
                return None
            await staged.prepare()
            for part, checksums in remaining:
                if not await self._append(staged, part, checksums):
                    return None
            await staged.write(self._joining.tail)
            return await staged.commit()
        finally:
            await staged.abort()

    def _start(self) -> list[tuple[Part, Checksums]] | None:
        """Take the shared file if possible. Return the parts to copy, or ``None`` if one lacks its checksums."""
        parts = []
        for part in self._joining.parts:
            if (checksums := parse_sidecar(read_sidecar(self._layout, part.id), part.size, part.sha256)) is None:
                return None
            parts.append((part, checksums))
        if (taken := slots.take_file(self._layout, self._allocator, self._joining.parts, self.file.path)) is None:
            return parts
        fd, count = taken
        for _, checksums in parts[:count]:
            self.file.hasher.chunks.extend(checksums)
        self.file.resume(fd, self.file.hasher.size)
        return parts[count:]

    async def _append(self, staged: LocalStagedBlob, part: Part, checksums: Checksums) -> bool:
        try:
            source, (start, size) = await self._jobs.run(self._open, part)
        except OSError:
            return False
        try:
            return size == part.size and await staged.append_file(source, checksums, base=start) == size
        finally:
            os.close(source)

    def _open(self, part: Part) -> tuple[int, tuple[int, int]]:
        fd = slots.open_content(self._layout.blob_path(part.id))
        return fd, content_range(part.id, os.fstat(fd).st_size)

    def _crc_digest(self) -> bytes:
        if not self._digest:
            chunks = self.file.hasher.chunks
            self._digest = crc_digest(self._joining.nonce, Checksums(chunks.size, chunks.digest()).crc())
        return self._digest
