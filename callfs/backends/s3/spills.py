"""Temporary objects that hold the start of a slow upload's part; see :mod:`callfs.backends.s3.part_memory`."""

from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from typing import NamedTuple

from callfs.backends.s3.errors import S3Fault, S3Unreachable
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.request import Chunks, content_of
from callfs.backends.s3.settings import S3Keys
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.threads import ThreadRunner

_READ_BYTES = 256 * 1024


class Spill(NamedTuple):
    """A temporary object. Its digest stays in memory, because the blob's own is computed only afterwards."""

    key: str
    size: int
    sha256: bytes


class S3Spills:
    """Stores, reads and deletes spills. The methods raise :class:`callfs.backends.s3.errors.S3Fault`."""

    def __init__(self, objects: S3Objects, keys: S3Keys, jobs: ThreadRunner) -> None:
        self.key = keys.spill
        self._objects = objects
        self._keys = keys
        self._jobs = jobs

    async def store(self, key: str, chunks: Chunks) -> Spill:
        """Store content."""
        content = await self._jobs.run(content_of, chunks)
        await self._objects.put(key, content)
        return Spill(key, content.size, content.sha256)

    async def load(self, spill: Spill) -> Chunks:
        """Return the verified content of a spill."""
        chunks: list[bytes] = []
        position = 0
        while position < spill.size:  # a response that is cut off is continued, as long as it brought something
            start = position
            async for chunk in self._read(spill, start):
                chunks.append(chunk)
                position += len(chunk)
            if position == start:
                raise S3Unreachable(f"the temporary object {spill.key} was truncated")
        content = await self._jobs.run(content_of, chunks)
        if content.sha256 != spill.sha256:
            raise S3Unreachable(f"the temporary object {spill.key} was damaged")
        return content.chunks

    async def _read(self, spill: Spill, start: int) -> AsyncIterator[bytes]:
        opened = await self._objects.open(spill.key, start, spill.size, policy=self._objects.client.resume_policy)
        try:
            with suppress(BodyFailed):
                while start <= spill.size and (chunk := await opened.body.read(_READ_BYTES)):
                    start += len(chunk)
                    yield chunk
        finally:
            opened.body.abort()

    @returns_deferred
    async def delete(self, key: str) -> None:
        """Delete a spill, or leave it to :meth:`remove_stale`. This never fails."""
        with suppress(S3Fault):
            await self._objects.delete(key, self._objects.client.cleanup_policy)

    async def remove_stale(self, before_at: int, staged: Collection[str]) -> int:
        """Delete the spills from before a timestamp, except those of the given blobs. Return their number."""
        removed, after = 0, ""
        while True:
            page = await self._objects.list(self._keys.spills, after)
            for each in page.objects:
                blob_id = self._keys.spilled_blob_id(each.key)
                if blob_id is not None and blob_id not in staged and each.modified_at < before_at:
                    await self._objects.delete(each.key)
                    removed += 1
            if not page.truncated:
                return removed
            after = page.objects[-1].key
