"""
Appends a blob to a staged file in the kernel.

XFS and btrfs share the extents of a part with the file that joins it. A copy of a whole blob gets its own extents:
otherwise one bad sector would damage both files, and the early purge could free neither if both were in the trash.

Each step copies a range in one thread while another verifies and hashes it. A step that fails for any reason is
undone, and the caller writes the rest in the ordinary way, which finds another copy or reports the cause.
"""

import mmap
import os

from twisted.internet.defer import DeferredList

from callfs.backends.localfs.staged_file import StagedFile
from callfs.backends.sidecars import CHUNK_BYTES, BlobHasher, Checksums
from callfs.runtime.threads import ThreadRunner

STEP_BYTES = 16 * 1024 * 1024
_READ_BYTES = 4 * CHUNK_BYTES


async def copy_step(
    file: StagedFile,
    jobs: ThreadRunner,
    source: int,
    checksums: Checksums,
    start: int,
    is_part: bool,
    base: int = 0,
) -> int:
    """
    Append the next range of a blob, and return its length, or 0 after a failure. This must not be cancelled.

    :param is_part: whether the blob is only part of the content. If not, the caller supplies the file's hash.
    :param base: the offset of the blob in its file.
    :raises OSError: the step could not be undone.
    """
    end, size = min(start + STEP_BYTES, checksums.size), file.size
    hasher, restore_hash = file.hasher if is_part else None, file.hasher.checkpoint()
    steps = [
        jobs.run(file.append_range, source, base + start, base + end, is_part),
        jobs.run(_is_intact, source, checksums, start, end, hasher, base),
    ]
    if await DeferredList(steps, consumeErrors=True) != [(True, True), (True, True)]:
        restore_hash()
        await jobs.run(file.truncate, size)
        return 0
    return end - start


def _is_intact(
    source: int, checksums: Checksums, start: int, end: int, hasher: BlobHasher | None, base: int
) -> bool:
    """Return whether a range of whole chunks matches its checksums, and hash it."""
    buffer = memoryview(mmap.mmap(-1, _READ_BYTES, mmap.MAP_PRIVATE))  # page-aligned, for a faster copy
    for offset in range(start, end, _READ_BYTES):
        length = min(_READ_BYTES, end - offset)
        data = buffer[: os.preadv(source, [buffer[:length]], base + offset)]
        if checksums.intact_bytes(offset, data) != length:
            return False
        if hasher is not None:
            hasher.update(data)
    return True
