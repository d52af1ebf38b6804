"""Multipart uploads, the cleanup of abandoned ones, and server-side copies."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred, DeferredList, DeferredSemaphore, FirstError, gatherResults
from twisted.logger import Logger

from callfs.backends.s3.errors import Cause, IncompleteListing, S3Fault, S3Refusal, S3Unreachable
from callfs.backends.s3.labels import NO_LABEL, ObjectLabel
from callfs.backends.s3.objects import S3Objects, body_parser, check_empty, stored_etag
from callfs.backends.s3.parts import MAX_PARTS, MIN_PART_BYTES, CopyLimits, copy_ranges, even_ranges
from callfs.backends.s3.reader import SequentialRead
from callfs.backends.s3.request import Content, S3Request, content_of
from callfs.backends.s3.settings import S3Settings
from callfs.backends.s3.xml import (
    ListedObject,
    ListedUpload,
    UploadedPart,
    check_completed,
    format_completion,
    parse_copied_etag,
    parse_parts,
    parse_upload_id,
    parse_uploads,
)
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import ThreadRunner

_MAX_CONCURRENT_COPIES = 4
_MARKERS = ("key-marker", "upload-id-marker")
_RELAY_LIMITS = CopyLimits(part_bytes=MIN_PART_BYTES)


class _SourceRange(NamedTuple):
    """The range of an object that becomes one part. ``size`` is that of the whole object."""

    key: str
    size: int
    start: int
    end: int


_CopyPart = Callable[[_SourceRange, str, str, int], Deferred[UploadedPart]]


class S3Multipart:
    """Sends multipart upload requests. Each method may raise the same errors as :meth:`S3Client.request`."""

    _log = Logger()

    def __init__(self, objects: S3Objects, settings: S3Settings, jobs: ThreadRunner) -> None:
        self._objects = objects
        self._client = objects.client
        self._settings = settings
        self._jobs = jobs
        self._can_copy_parts = True

    async def create(self, key: str, *, checksums: bool = True, label: ObjectLabel = NO_LABEL) -> str:
        """
        Start a multipart upload, and return its ID.

        :param checksums: whether each part will be sent with its SHA-256.
        """
        headers = self._settings.write_headers() | label.headers()
        if checksums:
            headers["x-amz-checksum-algorithm"] = "SHA256"
        request = S3Request(
            operation="CreateMultipartUpload", method="POST", key=key, query=[("uploads", None)], headers=headers
        )
        return await self._client.request(request, self._client.write_policy, body_parser(parse_upload_id))

    async def send(self, key: str, upload_id: str, number: int, content: Content) -> UploadedPart:
        """Upload a part. S3 verifies its checksum."""
        request = S3Request(
            operation="UploadPart",
            method="PUT",
            key=key,
            query=[("partNumber", str(number)), ("uploadId", upload_id)],
            headers={"x-amz-checksum-sha256": content.checksum},
            content=content,
        )
        etag = await self._client.request(
            request, self._client.write_policy, lambda response: stored_etag(response, content)
        )
        return UploadedPart(number, etag, content.checksum if self._client.sends_checksums else "")

    async def complete(self, key: str, upload_id: str, parts: list[UploadedPart], size: int) -> None:
        """Assemble the parts into an object."""
        request = S3Request(
            operation="CompleteMultipartUpload",
            method="POST",
            key=key,
            query=[("uploadId", upload_id)],
            headers={"content-type": "application/xml"},
            content=content_of([format_completion(parts)]),
        )
        try:
            await self._client.request(request, self._client.assembly_policy, body_parser(check_completed))
        except S3Fault as error:
            if not error.is_transient and not _is_no_such_upload(error):
                raise
            # The response may have been lost. No other upload writes this key, so the object's existence shows
            # whether the request succeeded.
            if not await self._exists(key, size):
                raise

    async def abort(self, key: str, upload_id: str) -> bool:
        """Abort an upload, and return whether it is gone. A failure is logged instead of raised."""
        request = S3Request(
            operation="AbortMultipartUpload", method="DELETE", key=key, query=[("uploadId", upload_id)]
        )
        try:
            await self._client.request(request, self._client.read_policy, check_empty)
        except S3Fault as error:
            if _is_no_such_upload(error):
                return True
            self._log.warn(
                "could not abort the upload of {object}; its parts stay until the sweep removes them: {fault}",
                event="s3_parts_left",
                object=key,
                fault=str(error),
            )
            return False
        return True

    async def copy(
        self, source: str, target: str, size: int, limits: CopyLimits, label: ObjectLabel = NO_LABEL
    ) -> None:
        """Copy an object of any size in parts: server-side if supported, and through this node otherwise."""
        if self._can_copy_parts:
            try:
                ranges = [_SourceRange(source, size, *each) for each in copy_ranges(size, limits)]
                await self._copy(ranges, target, self._copy_part, label)
                return
            except S3Refusal as error:
                if error.operation != "UploadPartCopy" or not _is_unsupported(error):
                    raise
                self._can_copy_parts = False
        ranges = [_SourceRange(source, size, *each) for each in copy_ranges(size, _RELAY_LIMITS)]
        await self._copy(ranges, target, self._relay_part, label)

    async def join(
        self, sources: Sequence[tuple[str, int]], target: str, limits: CopyLimits, label: ObjectLabel
    ) -> bool:
        """Concatenate objects, given as keys and sizes, on the server. Return false if that fails."""
        for max_bytes in (limits.part_bytes, limits.max_bytes):  # a shorter copy is less likely to time out
            ranges = [
                _SourceRange(key, size, *each) for key, size in sources for each in even_ranges(size, max_bytes)
            ]
            if len(ranges) <= MAX_PARTS:
                break
        if not self._can_copy_parts or len(ranges) > MAX_PARTS:
            return False
        try:
            await self._copy(ranges, target, self._copy_part, label)
        except S3Fault as error:
            # A timeout or a lasting 500 counts too, or the upload could never be completed.
            self._log.warn(
                "the bucket did not join the parts of {object}, so this node joins them: {fault}",
                event="s3_join_failed",
                object=target,
                fault=str(error),
            )
            # A refusal is not remembered, because it can depend on the sources. R2 needs parts of equal size.
            return False
        return True

    async def _copy(
        self,
        ranges: Sequence[_SourceRange],
        target: str,
        copy_part: _CopyPart,
        label: ObjectLabel,
    ) -> None:
        upload_id = await self.create(target, checksums=copy_part == self._relay_part, label=label)
        semaphore = DeferredSemaphore(_MAX_CONCURRENT_COPIES)
        copies: list[Deferred[UploadedPart]] = [
            semaphore.run(copy_part, source, target, upload_id, number) for number, source in enumerate(ranges, 1)
        ]
        try:
            try:
                parts = await gatherResults(copies, consumeErrors=True)
            except FirstError as error:
                error.subFailure.raiseException()
            await self.complete(target, upload_id, parts, sum(each.end - each.start for each in ranges))
        except BaseException:
            for copy in reversed(copies):  # the waiting ones first, or each would start when another ends
                copy.cancel()
            try:
                # A part that is still in flight would survive the abort.
                await DeferredList(copies, consumeErrors=True)
            finally:
                await self.abort(target, upload_id)
            raise

    async def list_stale(self, prefix: str, before_at: int) -> list[ListedUpload]:
        """List the uploads under a prefix that were started and last written before ``before_at``."""
        old: list[ListedUpload] = []
        async for upload in self._uploads(prefix):
            if upload.initiated_at is None or upload.initiated_at < before_at:
                written_at = await self._last_written_at(upload)
                if written_at is not None and written_at < before_at:
                    old.append(upload)
        return old

    async def _uploads(self, prefix: str) -> AsyncIterator[ListedUpload]:
        markers, seen = ("", ""), set[tuple[str, str]]()
        while markers not in seen:
            seen.add(markers)
            query: list[tuple[str, str | None]] = [("uploads", None), ("prefix", prefix), ("encoding-type", "url")]
            # SeaweedFS returns only the second marker.
            query += [(name, marker) for name, marker in zip(_MARKERS, markers, strict=True) if marker]
            request = S3Request(operation="ListMultipartUploads", method="GET", query=query)
            try:
                page = await self._client.request(request, self._client.read_policy, body_parser(parse_uploads))
            except S3Refusal as error:
                if _is_no_such_upload(error):
                    # rclone returns this error if there are no uploads at all.
                    return
                raise
            for upload in page.uploads:
                yield upload
            if page.next_markers is None:
                return
            markers = page.next_markers
        raise IncompleteListing("ListMultipartUploads")

    async def _last_written_at(self, upload: ListedUpload) -> int | None:
        """
        Return when an upload was started or received its last part, or ``None`` if the server reports neither.
        """
        times = [] if upload.initiated_at is None else [upload.initiated_at]
        marker, seen = "0", set[str]()
        while True:
            if not marker or marker in seen:
                raise IncompleteListing("ListParts")
            seen.add(marker)
            query = [("uploadId", upload.upload_id), ("part-number-marker", marker)]
            request = S3Request(operation="ListParts", method="GET", key=upload.key, query=query)
            try:
                page = await self._client.request(request, self._client.read_policy, body_parser(parse_parts))
            except S3Refusal as error:
                if _is_no_such_upload(error):
                    break
                raise
            times += page.modified_at
            if page.next_marker is None:
                break
            marker = page.next_marker
        return max(times, default=None)

    @returns_deferred
    async def _copy_part(self, source: _SourceRange, target: str, upload_id: str, number: int) -> UploadedPart:
        headers = {"x-amz-copy-source": self._client.address.copy_source(source.key)}
        if source.end - source.start < source.size:  # S3 refuses any range of a small object
            headers["x-amz-copy-source-range"] = f"bytes={source.start}-{source.end - 1}"
        request = S3Request(
            operation="UploadPartCopy",
            method="PUT",
            key=target,
            query=[("partNumber", str(number)), ("uploadId", upload_id)],
            headers=headers,
        )
        etag = await self._client.request(request, self._client.assembly_policy, body_parser(parse_copied_etag))
        return UploadedPart(number, etag)

    @returns_deferred
    async def _relay_part(self, source: _SourceRange, target: str, upload_id: str, number: int) -> UploadedPart:
        reader = SequentialRead(self._objects, source.key, "", source.start, source.end)
        data = await reader.read(source.end - source.start)
        return await self.send(target, upload_id, number, await self._jobs.run(content_of, [data]))

    async def _exists(self, key: str, size: int) -> bool:
        try:
            return (await self._objects.head(key)).size == size
        except S3Refusal as error:
            if error.is_missing:
                return False
            raise


def _is_unsupported(error: S3Refusal) -> bool:
    """Return whether the server does not implement the operation. Google and Storj lack UploadPartCopy."""
    return error.cause is Cause.UNSUPPORTED or (error.cause is None and error.status in (400, 405))


def _is_no_such_upload(error: S3Fault) -> bool:
    """Return whether the upload has already been completed or aborted."""
    return isinstance(error, S3Refusal) and error.code == "NoSuchUpload"


class S3Copier:
    """
    Copies objects of any size on the server.

    :param limits: the size limits for a single copy request.
    """

    def __init__(self, objects: S3Objects, multipart: S3Multipart, limits: CopyLimits) -> None:
        self._objects = objects
        self._multipart = multipart
        self._limits = limits

    async def copy(self, source: str, target: str, label: ObjectLabel = NO_LABEL) -> ListedObject:
        """
        Copy an object, and return the server's metadata for the copy.

        :raises callfs.backends.s3.errors.S3Fault: the copy failed, for example because the source does not exist.
        """
        size = (await self._objects.head(source)).size
        if size > self._limits.max_bytes:
            await self._multipart.copy(source, target, size, self._limits, label)
        else:
            await self._objects.copy(source, target, label)
        copied = await self._objects.head(target)
        if copied.size != size:
            raise S3Unreachable(f"the copy has {copied.size} bytes instead of {size}")
        return copied

    async def join(self, sources: Sequence[tuple[str, int]], target: str, label: ObjectLabel) -> bool:
        """See :meth:`S3Multipart.join`."""
        return await self._multipart.join(sources, target, self._limits, label)
