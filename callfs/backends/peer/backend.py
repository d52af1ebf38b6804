"""The backend for blobs on another node's local disk."""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta

import msgspec
from twisted.internet.defer import Deferred, fail, succeed
from twisted.web.iweb import IResponse
from zope.interface import implementer

from callfs.backends.interfaces import (
    IMPOSSIBLE_SIZE,
    BlobDamaged,
    BlobMissing,
    BlobStat,
    CommittedBlob,
    Hasher,
    IBatchingBackend,
    IBlobBackend,
    IBlobReader,
    IJoiningDisk,
    ISeekingBackend,
    IStagedBlob,
    IVerifyingBackend,
    Joining,
)
from callfs.backends.labels import ILabelingBackend, NewPath, ShardLabel
from callfs.backends.peer.reader import PeerReader, open_stream
from callfs.backends.peer.requests import VERIFIED_HEADER, VERIFY_HEADER, BlobExists, PeerSession
from callfs.backends.peer.responses import header
from callfs.backends.peer.small_blobs import SmallBlobs, SmallReads
from callfs.backends.peer.upload import PeerStagedBlob, request_join, upload_whole
from callfs.backends.shared_digest import SharedDigest, digest_of
from callfs.errors import InsufficientStorage
from callfs.ids import key_number
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.threads import ThreadRunner

_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")
_SIZE = re.compile(r"[0-9]{1,18}")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@implementer(ILabelingBackend, IJoiningDisk)
@implementer(IBlobBackend, ISeekingBackend, IVerifyingBackend, IBatchingBackend)
class PeerBackend:
    """
    A backend that reads, writes and deletes another node's blobs through its ``/v1/internal/blobs`` API.

    Each node lists and sweeps its own blobs, so those operations fail with ``NotImplementedError``.

    :param jobs: hashes large chunks in threads.
    """

    name = "localfs"

    def __init__(self, peer: PeerSession, jobs: ThreadRunner) -> None:
        self._peer = peer
        self._jobs = jobs
        self._staged: dict[str, PeerStagedBlob] = {}
        self._small = SmallBlobs(peer)
        self._small_reads = SmallReads(peer)

    @returns_deferred
    async def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> IStagedBlob:
        """
        See :meth:`IBlobBackend.stage`.

        A peer reports a lack of space only during the transfer. A write or the commit then fails with
        :class:`callfs.errors.InsufficientStorage`.
        """
        if _ID.fullmatch(blob_id) is None or blob_id in self._staged:
            raise ValueError(f"invalid or duplicate ID for a new blob: {blob_id!r}")
        staged = PeerStagedBlob(
            self._peer,
            _path(blob_id),
            declared_size,
            hashers,
            self._jobs,
            lambda: self._unregister(blob_id),
            sha256,
        )
        self._staged[blob_id] = staged
        await staged.connect()
        return staged

    @returns_deferred
    async def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> CommittedBlob:
        """
        See :meth:`IBlobBackend.store`.

        This has a timeout, and it may be cancelled. After a timeout or a cancellation the peer may
        still store the blob.
        """
        if _ID.fullmatch(blob_id) is None or blob_id in self._staged:
            raise ValueError(f"invalid or duplicate ID for a new blob: {blob_id!r}")
        sha256 = sha256 or await digest_of(data, self._jobs)
        sent = CommittedBlob(len(data), sha256())
        await self._small.store(
            blob_id, data, sent.sha256, lambda: upload_whole(self._peer, _path(blob_id), data, sent)
        )
        return sent

    @returns_deferred
    async def join_parts(self, blob_id: str, joining: Joining) -> CommittedBlob | None:
        """See :meth:`IJoiningDisk.join_parts`. After an error or a cancellation, the peer may still commit."""
        return await request_join(self._peer, f"{_checked_path(blob_id)}/join", joining)

    @returns_deferred
    async def open(self, blob_id: str) -> IBlobReader:
        path = _checked_path(blob_id)
        response = await self._request("open", "GET", blob_id)
        return self._reader(path, response)

    def read_batched(self, blob_id: str, size: int) -> Deferred[bytes | None]:
        """See :meth:`IBatchingBackend.read_batched`."""
        return succeed(None) if _ID.fullmatch(blob_id) is None else self._small_reads.read(blob_id, size)

    @returns_deferred
    async def open_verified(self, blob_id: str, size: int, sha256: bytes) -> IBlobReader:
        """See :meth:`IVerifyingBackend.open_verified`."""
        path, expected = _checked_path(blob_id), f"{size} {sha256.hex()}"
        try:
            response = await self._request("open", "GET", blob_id, {VERIFY_HEADER: expected})
        except BlobDamaged:
            # The chunks after the first may be intact.
            return PeerReader(self._peer, path, size, None, expected)
        if header(response, VERIFIED_HEADER) is None:
            self._peer.discard_body(response)
            raise self._peer.report_bad_response("it does not verify the blob")
        return self._reader(path, response, expected)

    def _reader(self, path: str, response: IResponse, verify: str | None = None) -> PeerReader:
        size = response.length
        if response.code != 200 or not isinstance(size, int):
            self._peer.discard_body(response)
            raise self._peer.report_bad_response(
                f"unexpected status {response.code} or length {size} in response to a read"
            )
        return PeerReader(self._peer, path, size, open_stream(self._peer, response, 0, size), verify)

    @returns_deferred
    async def open_at(self, blob_id: str, size: int, offset: int) -> IBlobReader:
        """See :meth:`ISeekingBackend.open_at`."""
        path = _checked_path(blob_id)
        response = await self._request("open", "GET", blob_id, {"Range": f"bytes={offset}-"})
        if response.code != 206 or header(response, "Content-Range") != f"bytes {offset}-{size - 1}/{size}":
            self._peer.discard_body(response)
            raise BlobMissing(blob_id)
        return PeerReader(self._peer, path, size, open_stream(self._peer, response, offset, size - offset))

    @returns_deferred
    async def delete(self, blob_id: str, size: int | None = None) -> None:
        if _ID.fullmatch(blob_id) is None:
            return
        try:
            self._peer.discard_body(await self._request("delete", "DELETE", blob_id))
        except BlobMissing:
            return

    @returns_deferred
    async def stat(self, blob_id: str) -> BlobStat:
        _checked_path(blob_id)
        response = await self._request("stat", "HEAD", blob_id)
        self._peer.discard_body(response)
        size, modified_at = header(response, "X-CallFS-Size"), _parse_mtime(header(response, "X-CallFS-MTime"))
        is_truncated = key_number(blob_id) and size == str(IMPOSSIBLE_SIZE)
        if size is None or not (is_truncated or _SIZE.fullmatch(size)) or modified_at is None:
            raise self._peer.report_bad_response("the size or modification time of the blob is missing or invalid")
        return BlobStat(id=blob_id, size=int(size), modified_at=modified_at)

    @returns_deferred
    async def label_shard(self, blob_id: str, label: ShardLabel) -> None:
        """See :meth:`ILabelingBackend.label_shard`. The caller must limit the time."""
        await self._send_label("POST", blob_id, label)

    @returns_deferred
    async def relabel(self, blob_id: str, path: str) -> None:
        """See :meth:`ILabelingBackend.relabel`. The caller must limit the time."""
        await self._send_label("PATCH", blob_id, NewPath(path))

    async def _send_label(self, method: str, blob_id: str, label: ShardLabel | NewPath) -> None:
        data = msgspec.json.encode(label)
        body = RequestBody(len(data))
        Deferred.fromCoroutine(body.write_all([data]))
        try:
            response = await self._peer.request("label", method, f"{_checked_path(blob_id)}/label", body=body)
        finally:
            body.stop()
        self._peer.discard_body(response)

    def set_aside(self, blob_id: str) -> Deferred[None]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    def list_set_aside(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    def put_back(self, blob_id: str) -> Deferred[None]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    def purge_set_aside(self, before_at: int) -> Deferred[int]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    def list_blobs(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    def remove_stale_staged(self, before_at: int) -> Deferred[int]:
        """Fail with ``NotImplementedError``. The peer does this itself."""
        return _not_supported()

    @returns_deferred
    async def close(self) -> None:
        for staged in list(self._staged.values()):
            await staged.abort()

    async def _request(
        self, operation: str, method: str, blob_id: str, headers: Mapping[str, str] | None = None
    ) -> IResponse:
        """Send a request without a body. The only expected error response is a missing blob."""
        try:
            return await self._peer.request(operation, method, _path(blob_id), headers)
        except BlobExists as error:
            raise self._peer.report_bad_response(f"unexpected conflict in response to {operation}") from error
        except InsufficientStorage as error:
            raise self._peer.report_bad_response(
                f"unexpected out-of-space error in response to {operation}"
            ) from error

    def _unregister(self, blob_id: str) -> None:
        self._staged.pop(blob_id, None)


def _path(blob_id: str) -> str:
    return f"/v1/internal/blobs/{blob_id}"


def _checked_path(blob_id: str) -> str:
    """Return the URL path of an existing blob. Raise ``BlobMissing`` if the ID is invalid."""
    if _ID.fullmatch(blob_id) is None:
        raise BlobMissing(blob_id)
    return _path(blob_id)


def _parse_mtime(text: str | None) -> int | None:
    """Parse an ``X-CallFS-MTime`` header into a timestamp, or return ``None`` if it is invalid."""
    try:
        moment = datetime.fromisoformat(text or "")
    except ValueError:
        return None
    return None if moment.tzinfo is None else (moment - _EPOCH) // timedelta(microseconds=1)


def _not_supported[T]() -> Deferred[T]:
    return fail(NotImplementedError("a node's blobs are listed and swept by the node itself"))
