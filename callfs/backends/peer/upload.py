"""Uploads a blob to another node in one PUT, either from memory or as a stream with back-pressure."""

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.web.iweb import IResponse
from zope.interface import implementer

from callfs.backends.crc_hasher import NONCE_HEADER, CrcHasher
from callfs.backends.interfaces import BlobMissing, CommittedBlob, Hasher, IStagedBlob, Joining
from callfs.backends.peer.requests import BlobExists, PeerSession
from callfs.backends.peer.responses import read_small
from callfs.backends.shared_digest import MAX_UNTHREADED_BYTES, SharedDigest, new_sha256
from callfs.errors import PeerUnavailable
from callfs.runtime.deferreds import returns_deferred, shielded, with_timeout
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.threads import ThreadRunner

DECLARED_SIZE_HEADER = "X-CallFS-Declared-Size"

_CHUNK_BYTES = 256 * 1024
"""The amount of data that a peer must accept within one timeout."""


_SYNC_BYTES_PER_SECOND = 16 * 1024 * 1024
"""The assumed disk speed of a peer. It extends the commit timeout, because the peer must sync the blob first."""


class _Stalled(Exception):
    """The peer has accepted no data within the timeout."""


class _Stored(msgspec.Struct, frozen=True):
    size: int
    sha256: str


@implementer(IStagedBlob)
class PeerStagedBlob:
    """
    A blob that is being uploaded to another node.

    :param path: the URL path to upload to.
    :param declared_size: sent to the peer, which rejects the upload immediately if it does not fit.
    :param hashers: hash objects to update with the content.
    :param jobs: hashes large chunks in threads.
    :param on_done: called once, when the blob has been committed or discarded.
    """

    def __init__(
        self,
        peer: PeerSession,
        path: str,
        declared_size: int | None,
        hashers: Sequence[Hasher],
        jobs: ThreadRunner,
        on_done: Callable[[], None],
        sha256: SharedDigest | None = None,
    ) -> None:
        self._peer = peer
        self._path = path
        self._jobs = jobs
        self._on_done = on_done
        self._sha256 = new_sha256(sha256)
        self._hashers = (self._sha256, *hashers) if sha256 is None else hashers
        self._size = 0
        self._body = RequestBody()
        self._failure: Exception | None = None
        self._closed = False
        self._finished = False
        headers = {"Content-Type": "application/octet-stream"}
        if declared_size is not None:
            headers[DECLARED_SIZE_HEADER] = str(declared_size)
        if isinstance(sha256, CrcHasher):
            headers[NONCE_HEADER] = sha256.nonce.hex()
        self._response: IResponse | None = None
        self._responded: Deferred[None] = Deferred()
        self._request: Deferred[None] = Deferred.fromCoroutine(self._run_request(headers))

    async def _run_request(self, headers: dict[str, str]) -> None:
        """Run the request and record its response or error. Never fails."""
        try:
            self._response = await self._peer.request("stage", "PUT", self._path, headers, self._body)
        except CancelledError:
            self._failure = self._failure or PeerUnavailable("the upload was aborted")
        except BlobExists as error:
            self._failure = ValueError(f"a blob with this ID already exists: {error}")
        except BlobMissing:
            self._failure = self._peer.report_bad_response("it responded to a blob upload with 'not found'")
        except Exception as error:
            self._failure = error
        self._body.stop()
        self._responded.callback(None)

    async def connect(self) -> None:
        """
        Wait until the connection is established.

        :raises PeerUnavailable: the connection failed.
        """
        try:
            await self._wait(self._body.started, self._peer.context.timeout_seconds)
        except BaseException:
            await self.abort()
            raise
        if self._failure is not None:
            self._finish()
            raise self._failure

    def write(self, data: bytes) -> Deferred[None]:
        return self._write(data)

    def commit(self) -> Deferred[CommittedBlob]:
        """See :meth:`IStagedBlob.commit`. This implementation shields itself from cancellation."""
        return shielded(self._commit())

    @returns_deferred
    async def abort(self) -> None:
        self._closed = True
        if not self._finished:
            self._abort_request(PeerUnavailable("the upload was aborted"))
            self._finish()

    @returns_deferred
    async def _write(self, data: bytes) -> None:
        self._check_usable()
        if not data:
            return
        self._size += len(data)
        hashed = self._hash(data)
        try:
            for start in range(0, len(data), _CHUNK_BYTES):
                writable = self._body.write(
                    data[start : start + _CHUNK_BYTES] if len(data) > _CHUNK_BYTES else data
                )
                if writable is not None:
                    await self._wait(writable, self._peer.context.timeout_seconds)
                self._check_usable()
        finally:
            # The next write must not be hashed before this one.
            if hashed is not None:
                await hashed

    def _hash(self, data: bytes) -> Deferred[None] | None:
        """Update the hashers. Return ``None`` if that is already done, or else a Deferred that fires when it is."""
        if len(data) * len(self._hashers) > MAX_UNTHREADED_BYTES:
            return shielded(self._jobs.run(self._update, data))
        self._update(data)
        return None

    def _update(self, data: bytes) -> None:
        for hasher in self._hashers:
            hasher.update(data)

    @returns_deferred
    async def _commit(self) -> CommittedBlob:
        self._check_usable()
        self._closed = True
        try:
            self._body.end()
            seconds = self._peer.context.timeout_seconds + self._size / _SYNC_BYTES_PER_SECOND
            await self._wait(self._responded, seconds)
            if self._failure is not None:
                raise self._failure
            assert self._response is not None
            return await self._verify(self._response)
        finally:
            self._abort_request(PeerUnavailable("the upload has ended"))
            self._finish()

    async def _verify(self, response: IResponse) -> CommittedBlob:
        """
        Verify the size and digest that the peer reports, and return the committed blob.

        :raises PeerUnavailable: the peer stored something other than what was sent.
        """
        context = self._peer.context
        try:
            body = await read_small(response, context.clock, context.timeout_seconds)
        except BodyFailed as error:
            raise self._peer.report_bad_response(f"it did not report what it stored: {error}") from error
        committed = CommittedBlob(size=self._size, sha256=self._sha256.digest())
        await _check_report(self._peer, self._path, body, committed)
        return committed

    async def _wait(self, deferred: Deferred[None], seconds: float) -> None:
        """
        Wait for the peer, with a timeout.

        :raises PeerUnavailable: the wait timed out, and the request has been aborted.
        """
        try:
            await with_timeout(deferred, seconds, self._peer.context.clock, _Stalled)
        except _Stalled:
            failure = self._peer.report_failure(RequestFailed("timeout", "it stopped accepting data"))
            self._abort_request(failure)
            raise failure from None

    def _abort_request(self, failure: Exception) -> None:
        """Abort the request, unless it has already ended."""
        if not self._request.called:
            self._failure = self._failure or failure
            self._body.stop()
            self._request.cancel()

    def _check_usable(self) -> None:
        if self._closed:
            raise ValueError("this blob was committed or aborted")
        if self._failure is not None:
            raise self._failure
        if self._response is not None:
            raise self._peer.report_bad_response("it responded before the upload was complete")

    def _finish(self) -> None:
        if not self._finished:
            self._finished = True
            self._on_done()


async def upload_whole(peer: PeerSession, path: str, data: bytes, sent: CommittedBlob) -> None:
    """Upload a blob that is in memory. See :meth:`callfs.backends.peer.backend.PeerBackend.store`."""
    try:
        report = await peer.put("stage", path, data)
    except BlobExists as error:
        raise ValueError(f"a blob with this ID already exists: {error}") from error
    except BlobMissing as error:
        raise peer.report_bad_response("it responded to a blob upload with 'not found'") from error
    await _check_report(peer, path, report, sent)


async def request_join(peer: PeerSession, path: str, joining: Joining) -> CommittedBlob | None:
    """Ask a peer to join parts. See :meth:`callfs.backends.peer.backend.PeerBackend.join_parts`."""
    context, data = peer.context, msgspec.msgpack.encode(joining)
    body = RequestBody(len(data))
    Deferred.fromCoroutine(body.write_all([data]))
    try:
        response = await with_timeout(
            Deferred.fromCoroutine(peer.request("stage", "PUT", path, body=body)),
            context.timeout_seconds + joining.size / _SYNC_BYTES_PER_SECOND,
            context.clock,
            lambda: peer.report_failure(RequestFailed("timeout", "it did not finish joining the parts")),
        )
        report = await read_small(response, context.clock, context.timeout_seconds)
        return msgspec.json.decode(report, type=CommittedBlob | None)
    except (BodyFailed, msgspec.MsgspecError, BlobExists, BlobMissing) as error:
        raise peer.report_bad_response(f"it did not report what it joined: {error}") from error
    finally:
        body.stop()


async def _check_report(peer: PeerSession, path: str, report: bytes, committed: CommittedBlob) -> None:
    """
    Compare the size and digest that a peer reports with those of the content that was sent.

    :raises PeerUnavailable: they differ. The blob is deleted, or else left to the peer's orphan sweep.
    """
    try:
        stored = msgspec.json.decode(report, type=_Stored)
    except msgspec.MsgspecError as error:
        raise peer.report_bad_response(f"it did not report what it stored: {error}") from error
    if (stored.size, stored.sha256) != (committed.size, committed.sha256.hex()):
        with suppress(PeerUnavailable, BlobMissing):
            await peer.request("delete", "DELETE", path)
        raise peer.report_bad_response("the content that it stored differs from the content that was sent")
