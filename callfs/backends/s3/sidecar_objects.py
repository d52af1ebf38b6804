"""Stores sidecars as the objects ``sums/<2>/<id>``. See :mod:`callfs.backends.sidecars`."""

from twisted.logger import Logger

from callfs.backends.s3.errors import S3Fault, S3Refusal, S3Unreachable
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.request import content_of
from callfs.backends.s3.settings import S3Keys
from callfs.runtime.http.response_body import BodyFailed

_MAX_BYTES = 81 * 1024 * 1024
"""Enough for the sidecar of a 5 TiB object."""

_log = Logger()


class S3Sidecars:
    """
    The sidecars in a bucket.

    A bucket policy may allow only the keys of blobs. Blobs then have no sidecars, but remain usable.
    """

    def __init__(self, objects: S3Objects, keys: S3Keys) -> None:
        self._objects = objects
        self._keys = keys

    async def read(self, blob_id: str) -> bytes | None:
        """
        Return a blob's sidecar, or ``None`` if it is missing, empty or forbidden.

        :raises S3Fault: S3 is unavailable.
        """
        try:
            opened = await self._objects.open(self._keys.sidecar(blob_id), 0, _MAX_BYTES)
            return await opened.body.read_all(_MAX_BYTES, opened.end)
        except BodyFailed as error:
            raise S3Unreachable(f"the response was truncated: {error}") from error
        except S3Refusal as error:
            if error.is_transient:
                raise
            return None

    async def write(self, blob_id: str, sidecar: bytes | None) -> None:
        """Store a blob's sidecar, if it has one. A failure is only logged."""
        if sidecar is None:
            return
        policy = self._objects.client.cleanup_policy
        try:
            await self._objects.put(self._keys.sidecar(blob_id), content_of([sidecar]), policy=policy)
        except S3Fault as error:
            _log_not_stored(blob_id, error)

    async def restore(self, blob_id: str, sidecar: bytes) -> None:
        """Store the sidecar of an existing blob, which may be deleted concurrently. A failure is only logged."""
        await self.write(blob_id, sidecar)
        try:
            if not (await self._objects.list(self._keys.blob(blob_id), limit=1)).objects:
                await self.delete(blob_id)
        except S3Fault as error:
            _log_not_stored(blob_id, error)

    async def copy(self, from_blob_id: str, to_blob_id: str) -> None:
        """Give a copy the sidecar of its source, so that it reveals any copied damage. A failure is only logged."""
        try:
            await self.write(to_blob_id, await self.read(from_blob_id))
        except S3Fault as error:
            _log_not_stored(to_blob_id, error)

    async def delete(self, blob_id: str) -> None:
        """
        Delete a blob's sidecar. Call this after deleting the blob.

        :raises S3Fault: S3 is unavailable.
        """
        try:
            await self._objects.delete(self._keys.sidecar(blob_id))
        except S3Refusal as error:
            if error.is_transient:
                raise


def _log_not_stored(blob_id: str, error: S3Fault) -> None:
    _log.warn(
        "the checksums of blob {blob_id} could not be stored: {error}",
        event="sidecar_not_stored",
        blob_id=blob_id,
        error=str(error),
    )
