"""Keeps orphaned blobs under other keys for a while before they are deleted."""

from collections.abc import AsyncIterator

from callfs.backends.interfaces import BlobStat
from callfs.backends.s3.errors import S3Refusal
from callfs.backends.s3.multipart_requests import S3Copier
from callfs.backends.s3.objects import LIST_PAGE_SIZE, S3Objects
from callfs.backends.s3.settings import S3Keys
from callfs.backends.s3.sidecar_objects import S3Sidecars

_LAST = "~"
"""Sorts after every timestamp in a key."""


class S3Quarantine:
    """
    Moves blobs into and out of quarantine.

    S3 cannot rename, so a blob is copied and then deleted. A crash in between leaves both objects until the next
    :meth:`add` or :meth:`restore`. A blob can therefore be in quarantine more than once, and the latest copy is
    authoritative.
    """

    def __init__(self, objects: S3Objects, copier: S3Copier, keys: S3Keys) -> None:
        self._objects = objects
        self._copier = copier
        self._keys = keys
        self._sidecars = S3Sidecars(objects, keys)

    async def add(self, blob_id: str, at: int) -> None:
        """Move a blob into quarantine. A missing blob is not an error."""
        try:
            await self._copier.copy(self._keys.blob(blob_id), self._keys.quarantine_key(blob_id, at))
        except S3Refusal as error:
            if error.is_missing:
                return
            raise
        await self._objects.delete(self._keys.blob(blob_id))

    async def restore(self, blob_id: str) -> None:
        """Undo :meth:`add`. It is not an error if the blob is not quarantined."""
        keys = [key async for _, key in self._walk("", f"{blob_id}/")]
        if not keys:
            return
        await self._copier.copy(keys[-1], self._keys.blob(blob_id))
        for key in keys:
            await self._objects.delete(key)

    async def page(self, after: str, limit: int) -> list[BlobStat]:
        """List a page of quarantined blobs, by ID. ``modified_at`` is the time of quarantine."""
        found: list[BlobStat] = []
        async for blob, _ in self._walk(f"{self._keys.quarantine}{after}/{_LAST}" if after else ""):
            if found and found[-1].id == blob.id:
                found.pop()
            elif len(found) == limit:
                break
            found.append(blob)
        return found

    async def purge(self, before_at: int) -> int:
        """Delete the blobs whose latest quarantine time is before ``before_at``, and return their number."""
        count = 0
        seen: list[tuple[BlobStat, str]] = []
        async for blob, key in self._walk(""):
            if seen and seen[-1][0].id != blob.id:
                count += await self._purge(seen, before_at)
                seen = []
            seen.append((blob, key))
        return count + await self._purge(seen, before_at)

    async def _purge(self, copies: list[tuple[BlobStat, str]], before_at: int) -> int:
        """Delete all copies of one blob, oldest first, if the latest is old enough."""
        if not copies or copies[-1][0].modified_at >= before_at:
            return 0
        await self._sidecars.delete(copies[0][0].id)
        for _, key in copies:
            await self._objects.delete(key)
        return 1

    async def _walk(self, start_after: str, prefix: str = "") -> AsyncIterator[tuple[BlobStat, str]]:
        """Yield every copy with its key, ordered by ID and then by time."""
        while True:
            page = await self._objects.list(self._keys.quarantine + prefix, start_after, LIST_PAGE_SIZE)
            for item in page.objects:
                parsed = self._keys.parse_quarantine_key(item.key)
                if parsed is not None:
                    yield BlobStat(id=parsed[0], size=item.size, modified_at=parsed[1]), item.key
            if not page.truncated:
                return
            start_after = page.objects[-1].key
