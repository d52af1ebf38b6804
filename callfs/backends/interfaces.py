"""
Interfaces for content storage: immutable blobs, addressed by ID.

A blob is created in three steps: *stage*, *write* and *commit*. It is invisible to :meth:`IBlobBackend.open` until
the commit. After the commit it is durable and never changes.
"""

import enum
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Annotated, Protocol

import msgspec
from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import Attribute, Interface, implementer

from callfs.backends.shared_digest import SharedDigest
from callfs.backends.sidecars import Checksums
from callfs.crc_digests import NONCE_BYTES
from callfs.errors import PeerUnavailable
from callfs.model import ByteRange
from callfs.runtime.downloads import Suspension
from callfs.telemetry.waits import Cause, waiting_for


class Reservation(enum.Enum):
    """How to reserve the declared size of an upload."""

    IF_HARMLESS = enum.auto()
    """In full, unless that would start a purge of the history."""
    IN_FULL = enum.auto()
    IN_STEPS = enum.auto()
    """Only as the data arrives."""


class Hasher(Protocol):
    """A hash object, as created by ``hashlib``."""

    def update(self, data: bytes, /) -> None:
        """Add ``data`` to the hash."""

    def digest(self) -> bytes:
        """Return the digest of the data added so far."""


class CommittedBlob(msgspec.Struct, frozen=True):
    """The size and SHA-256 digest of a committed blob."""

    size: int
    sha256: bytes


IMPOSSIBLE_SIZE = -1
"""The size of an encrypted blob that was cut or extended to a length that no plaintext has."""


class BlobStat(msgspec.Struct, frozen=True):
    """
    The backend's own metadata for a blob.

    :param size: the size of the content, or :data:`IMPOSSIBLE_SIZE`.
    :param modified_at: the timestamp at which the content was written.
    :param archive_class: the storage class, if a listing of the bucket shows that the blob is archived.
    """

    id: str
    size: int
    modified_at: int
    archive_class: str = ""


class IStagedBlob(Interface):
    """
    A blob that is being written.

    Only one call may be in flight at a time. The caller that staged the blob must call :meth:`commit` or
    :meth:`abort`, even after a failed write. The object cannot be used after that.
    """

    def write(data: bytes) -> Deferred[None]:
        """
        Append ``data``. The Deferred provides back-pressure, so wait for it before the next write.

        :raises callfs.errors.InsufficientStorage: the disk is full or would fall below its minimum free space.
        """

    def commit() -> Deferred[CommittedBlob]:
        """
        Make the blob durable and visible. Its content and name are on stable storage when the Deferred fires.

        Callers must shield this call from cancellation. On failure the blob is not visible, although a crash may
        leave an orphaned blob.
        """

    def abort() -> Deferred[None]:
        """Discard the blob. Never fails, and does nothing if the blob was committed."""


class IStagedFile(IStagedBlob):
    """A staged blob on this node's disk, to which the kernel can append other blobs."""

    def append_file(descriptor: int, checksums: Checksums, sha256: bytes | None = None) -> Deferred[int]:
        """
        Append as much of a blob as can be copied and verified, and return the number of bytes, which may be 0.

        The caller writes the rest, and may close the descriptor once the Deferred has fired or is cancelled.

        :param sha256: the blob's digest, if it is the whole content. It is then verified only by its checksums.
        """


class IBlobReader(Interface):
    """An open blob. It stays readable until :meth:`close`, even if the blob is deleted in the meantime."""

    size: int = Attribute("The size in bytes.")

    def read(offset: int, length: int) -> Deferred[bytes]:
        """
        Read ``length`` bytes starting at ``offset``, or fewer if the blob ends first.

        Reads may run concurrently. The returned Deferred may already have fired, for example on a page cache hit.

        :raises callfs.errors.PeerUnavailable: the content is temporarily unreadable.
        """

    def fileno() -> int | None:
        """
        Return a file descriptor for ``sendfile`` that is valid until :meth:`close`, or ``None`` if there is none.

        If the reader is an :class:`IVerifyingReader`, the caller must verify the data that it sends.
        """

    def close() -> None:
        """Release the reader's resources. In-flight reads finish first or fail. A second call does nothing."""


@implementer(IBlobReader)
class ContentReader:
    """
    A blob reader for content that is in memory.

    :param content: the complete content.
    """

    def __init__(self, content: bytes) -> None:
        self.size = len(content)
        self.content = content
        self._closed = False

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        """See :meth:`IBlobReader.read`."""
        if self._closed:
            return fail(ValueError("the reader is closed"))
        return succeed(self.content[offset : offset + length])

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`. Always returns ``None``."""
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`. This reader holds only memory."""
        self._closed = True


class ILazyReader(IBlobReader):
    """A reader that does not check whether the content is available until the first read."""

    def prepare(offset: int, length: int) -> Deferred[None]:
        """
        Check now that the content is available, and prepare to read ``length`` bytes starting at ``offset``.

        :raises callfs.errors.CallFSError: the error that the first read would raise.
        """


async def prepare_read(reader: IBlobReader, offset: int, length: int) -> None:
    """Announce the range that will be read from any reader. See :meth:`ILazyReader.prepare`."""
    if ILazyReader.providedBy(reader):
        with waiting_for(Cause.STORAGE):
            await reader.prepare(offset, length)


class ISuspendableReader(IBlobReader):
    """A reader that holds buffers or connections which it can do without while nobody reads."""

    def suspend() -> Suspension:
        """Release them until the next read. No read may be in flight. A file on a disk stays open."""


def suspend_read(reader: IBlobReader) -> Suspension:
    """Suspend any reader. See :meth:`ISuspendableReader.suspend`."""
    return reader.suspend() if ISuspendableReader.providedBy(reader) else Suspension.KEPT_OPEN


class IRangeReader(IBlobReader):
    """A reader that fetches ahead of its reads, unless it knows where they will end."""

    def announce(span: ByteRange) -> None:
        """Declare the range that the next reads cover. Reads outside it still work."""


class ICachedReader(IBlobReader):
    """A reader of a file, parts of which may be in the page cache."""

    def read_cached(offset: int, length: int) -> bytes:
        """Return the prefix of a range that is available immediately, which may be empty. This never fails."""


class IVerifyingReader(IBlobReader):
    """A reader that verifies the data that it returns."""

    checksums: Checksums | None = Attribute("The checksums that the data in :meth:`fileno` must match, if any.")


class DetachedSocket(msgspec.Struct, frozen=True):
    """
    The socket that delivers a reader's remaining content.

    :param buffered: content that has already been received.
    :param descriptor: a non-blocking TCP socket that delivers the content after ``buffered``, exactly as it is
        stored in the blob. Only the caller reads from it. It is valid until the next call to the reader.
    :param timeout_seconds: how long the socket may be idle before the caller should give up.
    """

    buffered: bytes
    descriptor: int
    timeout_seconds: float


class ISocketReader(IBlobReader):
    """A reader whose content arrives over a connection that it can hand over to the caller."""

    def detach_socket(offset: int, length: int) -> DetachedSocket | None:
        """
        Hand the connection over to the caller.

        A later :meth:`IBlobReader.read` starts a new request. Use that to resume if the connection ends early.

        :param offset: the position at which the last read ended.
        :param length: the number of bytes that the caller will consume. It must not extend past the end of the
            blob.
        :return: ``None`` if the connection cannot be handed over. The caller then continues with normal reads.
        """


class IBlobBackend(Interface):
    """A store for blobs."""

    name: str = Attribute("The name used in requests, metrics and ``X-CallFS-Backend``, such as ``s3``.")

    def stage(
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> Deferred[IStagedBlob]:
        """
        Start writing a new blob.

        :param declared_size: the expected size in bytes, if known. The call fails immediately if it does not fit.
        :param hashers: hash objects that are updated with the content, off the reactor thread. Read them after the
            commit.
        :param sha256: the caller's digest, which this node then does not compute again. Another node that stores
            the blob still computes its own, and the commit fails if they differ.
        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        """

    def store(blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        """
        Store a small blob in one step. This is equivalent to staging it, writing once and committing.

        Callers must shield this call from cancellation. On failure the blob is not visible.

        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        """

    def open(blob_id: str) -> Deferred[IBlobReader]:
        """
        Open a blob for reading.

        :raises BlobMissing: the blob does not exist.
        :raises BlobDamaged: the blob is encrypted, and damaged as a whole. Its reads can raise this too.
        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """

    def delete(blob_id: str, size: int | None = None) -> Deferred[None]:
        """
        Delete a blob durably. Deleting a missing blob is not an error.

        :param size: the blob's size, if known. A bucket then needs no request for a sidecar that cannot exist.
        """

    def set_aside(blob_id: str) -> Deferred[None]:
        """
        Move a blob into quarantine. The orphan sweep does this before it deletes a blob.

        A quarantined blob is visible only to :meth:`list_set_aside`, :meth:`put_back` and :meth:`purge_set_aside`.
        """

    def list_set_aside(after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """List a page of quarantined blobs, like :meth:`list_blobs`. ``modified_at`` is the time of quarantine."""

    def put_back(blob_id: str) -> Deferred[None]:
        """Restore a blob from quarantine durably. It is not an error if the blob is not quarantined."""

    def purge_set_aside(before_at: int) -> Deferred[int]:
        """Delete the blobs that were quarantined before ``before_at``, and return their number."""

    def stat(blob_id: str) -> Deferred[BlobStat]:
        """
        Return the size and modification time of a blob.

        :raises BlobMissing: the blob does not exist.
        """

    def list_blobs(after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """
        List a page of committed blobs, in a stable, backend-specific order.

        :param after: the ID of the last blob on the previous page, or an empty string for the first page.
        :return: up to ``limit`` blobs, or an empty list after the last page.
        """

    def remove_stale_staged(before_at: int) -> Deferred[int]:
        """
        Remove other processes' staged blobs that were last written before ``before_at``, and return their number.
        """

    def close() -> Deferred[None]:
        """Close the backend and abort its staged blobs."""


class ICopyingBackend(Interface):
    """A backend that can copy a blob without transferring the content through this process."""

    def copy(from_blob_id: str, to_blob_id: str) -> Deferred[BlobStat]:
        """
        Copy a blob. The copy is durable when the Deferred fires. This call must not be cancelled.

        The backend guarantees the integrity of the copy, so the known digest of the source also applies to the
        copy.

        :param to_blob_id: an unused ID for the copy.
        :return: the metadata of the new blob. The caller should verify its size.
        :raises BlobMissing: the source blob does not exist.
        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """


class IJoiningBackend(Interface):
    """A backend that can concatenate plaintext blobs without transferring the content through this process."""

    def join(sources: Sequence[tuple[str, int]], to_blob_id: str) -> Deferred[bool]:
        """
        Create a durable blob without a sidecar. The caller must verify it. This call must not be cancelled.

        :param sources: the ID and size of each blob.
        :return: false if nothing was created, because a source is missing or the backend refuses these sources.
        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """


class Part(msgspec.Struct, frozen=True, array_like=True):
    """A plaintext blob of more than one chunk, with the size and digest that the metadata has for it."""

    id: str
    size: int
    sha256: bytes


class Joining(msgspec.Struct, frozen=True):
    """
    The content of a new blob, as parts that are on the same disk.

    :param tail: content of at most one chunk, which follows the parts.
    :param nonce: the nonce of the new blob's CRC digest.
    """

    parts: Annotated[list[Part], msgspec.Meta(min_length=1)]
    tail: bytes
    nonce: Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]

    @property
    def size(self) -> int:
        """The size of the content."""
        return sum(part.size for part in self.parts) + len(self.tail)


class IJoiningDisk(Interface):
    """A node's disk, which can join the parts of an upload without hashing them."""

    def join_parts(blob_id: str, joining: Joining) -> Deferred[CommittedBlob | None]:
        """
        Commit a plaintext blob with a CRC digest. The parts remain. Only a call to another node may be cancelled.

        :return: ``None`` if nothing was created, because a part or its sidecar is missing or damaged.
        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        :raises callfs.errors.PeerUnavailable: the node is temporarily unavailable.
        """


class IRangeBackend(Interface):
    """A backend in which opening a blob already transfers content."""

    def open_range(blob_id: str, span: ByteRange) -> Deferred[IBlobReader]:
        """Like :meth:`IBlobBackend.open`, but fetch only a range, which is not empty. The rest stays readable."""


class ISyncingBackend(Interface):
    """A backend in which a blob can be opened shortly before its commit has made it durable."""

    def sync(blob_id: str) -> Deferred[None]:
        """
        Make an existing blob and its name durable.

        :raises callfs.errors.CallFSError: the disk failed, or the blob no longer exists.
        """


class ISidecarBackend(Interface):
    """
    A backend that stores a sidecar with each new blob, and deletes it with the blob.

    See :mod:`callfs.backends.sidecars`.
    """

    def read_sidecar(blob_id: str) -> Deferred[bytes | None]:
        """
        Return a blob's sidecar, which may be damaged, or ``None`` if it has none.

        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """

    def write_sidecar(blob_id: str, sidecar: bytes) -> Deferred[None]:
        """Store or replace a blob's sidecar, unless the blob has been deleted. A failure is only logged."""


class IVerifyingBackend(Interface):
    """A backend on another node, which verifies the content that it sends."""

    def open_verified(blob_id: str, size: int, sha256: bytes) -> Deferred[IBlobReader]:
        """
        Open a blob whose size and digest are known. Reads of a damaged chunk fail with :class:`BlobDamaged`.

        :raises BeingVerified: the node is still building the blob's checksums.
        :raises BlobMissing: the blob does not exist.
        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """


class IBatchingBackend(Interface):
    """A backend on another node, which fetches concurrently read small blobs in one request."""

    def read_batched(blob_id: str, size: int) -> Deferred[bytes | None]:
        """
        Return the unverified content of a blob whose size is known, or ``None`` if it must be opened instead.

        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """


class ISeekingBackend(Interface):
    """A backend that saves a request if it knows the offset of the first read in advance."""

    def open_at(blob_id: str, size: int, offset: int) -> Deferred[IBlobReader]:
        """
        Open a blob whose size is already known.

        :param offset: the offset of the first read. It must be less than ``size``.
        :raises BlobMissing: no blob with this ID and size exists.
        :raises callfs.errors.PeerUnavailable: the backend is temporarily unavailable.
        """


WriteNext = Callable[[str, int, int], Awaitable[int | bytes]]
"""
Wait for the next chunk, and have the process that received it write it to a file.

The arguments are the path, the offset, and the maximum length of a chunk that may be written. The result is the
number of bytes written, or the chunk itself if it was not written. An empty result marks the end of the input. When
the call ends, even by cancellation, the other process has stopped writing.
"""


class IPartialUpload(Interface):
    """
    The content of a resumable upload. It arrives in several requests, possibly days apart, and any of them may
    fail.

    Operations run sequentially. A cancelled operation still runs to completion.
    """

    id: str = Attribute("The ID that the upload was created with.")
    note: bytes = Attribute("Opaque data that the owner stored with the upload.")
    size: int = Attribute("The number of durable bytes, which survive a crash.")
    written_bytes: int = Attribute("The number of bytes written, durable or not.")
    changed_at: int = Attribute("The timestamp at which the content last grew.")

    def open() -> Deferred[None]:
        """
        Prepare an upload from ``load_unfinished``. Until this succeeds, its note and its sizes are unknown.

        :raises callfs.errors.KeyUnavailable: the upload's key is missing.
        :raises callfs.errors.ContentLost: the upload fails to decrypt.
        """

    def write(data: bytes, hashers: Sequence[Hasher] = ()) -> Deferred[None]:
        """
        Append ``data``. It is not durable until :meth:`checkpoint`.

        :param hashers: hash objects that are updated with the data, off the reactor thread.
        :raises callfs.errors.InsufficientStorage: the disk is full or would fall below its minimum free space.
        """

    def append_from(write_next: WriteNext, max_bytes: int) -> Deferred[int]:
        """
        Append the next chunk from ``write_next``, unless it is longer than ``max_bytes``.

        :return: the length of the chunk, or 0 at the end of the input.
        """

    def set_note(note: bytes) -> Deferred[None]:
        """Replace the note durably."""

    def checkpoint() -> Deferred[int]:
        """Make all written data durable, and return the new size."""

    def rollback() -> Deferred[None]:
        """Discard the data written since the last checkpoint."""

    def release_space() -> Deferred[None]:
        """
        Release the space that is reserved for the missing data. From then on, space is reserved as data arrives.
        """

    def read(offset: int, length: int) -> Deferred[bytes]:
        """
        Read up to ``length`` bytes of durable content. The result is empty only at its end.

        :raises callfs.errors.ContentLost: the content fails to decrypt.
        """

    def start_hashing() -> None:
        """
        Start hashing in the background any content that this process has not hashed, to speed up :meth:`sha256`.
        """

    def sha256() -> Deferred[bytes | None]:
        """Return the SHA-256 digest of the durable content, or ``None`` if :meth:`read` verifies it instead."""

    def as_blob(blob_id: str) -> Deferred[CommittedBlob | None]:
        """
        Turn the durable content into a committed blob without copying it. No writes are allowed afterwards.

        :return: ``None`` if the file system does not support this, or if the upload or the blob is encrypted.
        """

    def finish(result: bytes) -> Deferred[None]:
        """Remove the content, and store ``result`` in its place until it is purged."""

    def remove() -> Deferred[None]:
        """Remove the upload completely."""


class IPartialUploadStore(Interface):
    """Storage for the content of resumable uploads."""

    def create(content_id: str, note: bytes, size: int | None) -> Deferred[IPartialUpload]:
        """
        Create an empty upload. The key number in its ID decides its encryption.

        :param note: a single line of text that identifies the upload. It is durable when the Deferred fires.
        :param size: the final size, for which space is reserved. If ``None``, space is reserved as data arrives.
        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        """

    def create_transient(content_id: str) -> Deferred[IPartialUpload]:
        """Return an upload that stores nothing but its result. It can only be finished or removed."""

    def prepare_staging() -> Deferred[None]:
        """Create the directory for :meth:`adopt`, unless it exists."""

    def adopt(blob_id: str) -> Deferred[IPartialUpload]:
        """
        Open a file that ``callfs import`` has placed in the staging directory, as a complete upload.

        The upload does not survive a restart.

        :raises callfs.errors.BadRequest: there is no such file, or it is not a regular file with a single name.
        """

    def load_unfinished() -> Deferred[list[IPartialUpload]]:
        """Return all unfinished uploads. Call this once, before any other method."""

    def result(content_id: str) -> Deferred[bytes | None]:
        """Return the stored result of a finished upload, or ``None`` if it is unknown or has been purged."""

    def purge_results(before_at: int) -> Deferred[int]:
        """Delete the results that are older than ``before_at``, and return their number."""


class IScratchFile(Interface):
    """Numbered blocks that do not survive the process. Only one call may be in flight at a time."""

    def write_block(index: int, data: bytes) -> Deferred[None]:
        """
        Store or replace a block.

        :raises callfs.errors.InsufficientStorage: the disk is full or would fall below its minimum free space.
        """

    def read_block(index: int) -> Deferred[bytes]:
        """
        Return a block that was written.

        :raises callfs.errors.PeerUnavailable: the block is unreadable or damaged.
        """

    def close() -> Deferred[None]:
        """Delete the file. This never fails."""


class IScratchSpace(Interface):
    """Storage for scratch files."""

    def create(block_bytes: int) -> IScratchFile:
        """Return an empty file for blocks of at most ``block_bytes``."""

    def check_space(size: int) -> Deferred[None]:
        """Raise :class:`callfs.errors.InsufficientStorage` unless ``size`` bytes fit on the disk."""

    def has_space(size: int) -> Deferred[bool]:
        """Return whether ``size`` bytes fit on the disk without purging any history."""


class IPeers(Interface):
    """Access to the blobs on other nodes."""

    def blobs(instance_id: str) -> Deferred[IBlobBackend]:
        """
        Return a backend for the blobs on another node's local disk. Its ``name`` is ``localfs``, as on that node.

        Listing and the operations of the orphan sweep are the responsibility of the node that stores the blobs.
        They fail with ``NotImplementedError``.

        :raises callfs.errors.PeerUnavailable: the node is unknown, or its circuit breaker is open after repeated
            failures. If the node fails later, calls to the returned backend raise the same error.
        """

    def inline_content(instance_id: str, blob_id: str, size: int) -> Deferred[bytes]:
        """
        Return unverified inline content from another node's copy of the metadata. It is empty if there is none.

        :param size: the stored size, by which a response without a length is found to be truncated.
        :raises callfs.errors.PeerUnavailable: the node did not respond, or runs a version that cannot send it.
        """

    def known() -> Deferred[Mapping[str, str]]:
        """
        Return the REST API base URL of every registered node, including this one, by node ID.

        :raises callfs.errors.MetadataUnavailable: the metadata store, which holds the node list, is unavailable.
        """

    def probe(instance_id: str) -> Deferred[bool]:
        """
        Return whether another node responds within a second and has its disk. This never fails.

        Failure makes the node suspected. Success ends the suspicion and closes the node's circuit breaker, which
        the probe itself ignores. Concurrent probes of one node share a request.
        """

    def is_suspected(instance_id: str) -> bool:
        """
        Return whether any process of this node suspects another node.

        A failed probe, a connection failure or a timeout makes a node suspected until a probe succeeds. It is
        probed about once a second in the meantime. Suspicion is only advice: :meth:`blobs` ignores it.
        """

    def close() -> Deferred[None]:
        """Stop probing and close all connections."""


class ForwardedResponse(msgspec.Struct, frozen=True):
    """
    Another node's response to a forwarded request.

    :param headers: the response headers, keyed by lowercase name.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes


class IRequestForwarder(Interface):
    """A proxy that forwards a request to the node that owns the requested resource."""

    def forward(
        instance_id: str,
        method: str,
        path: str,
        headers: Mapping[str, str],
        chunks: AsyncIterator[bytes] | None = None,
        length: int | None = None,
    ) -> Deferred[ForwardedResponse]:
        """
        Send a request to another node and return its response, whatever the status.

        Cancelling the Deferred also aborts the request on that node.

        :param path: the percent-encoded URL path.
        :param chunks: the request body, which is streamed as it arrives.
        :param length: the length of the body, if known.
        :raises callfs.errors.PeerUnavailable: the node is unknown or unreachable.
        """


class BlobMissing(Exception):
    """The backend has no blob with the requested ID."""


class OutOfResources(PeerUnavailable):
    """A read failed for lack of memory or file descriptors, which says nothing about the blob."""


class DiskReadFailed(PeerUnavailable):
    """This node's disk reported an error for a blob, such as a bad sector."""


class ReadDenied(DiskReadFailed):
    """The daemon's user may not read a blob, which is probably intact."""


class BlobDamaged(PeerUnavailable):
    """The requested part of a blob does not match its checksum or is cut off. Another copy may be intact."""

    def __init__(self, message: str = "this copy of the content is damaged") -> None:
        super().__init__(message)


class BeingVerified(PeerUnavailable):
    """A blob has no checksums, and the verification of its whole content has not finished yet."""

    def __init__(self, message: str) -> None:
        super().__init__(message, being_verified=True)


class BlobArchived(PeerUnavailable):
    """The bucket has moved a blob to a storage class that cannot be read. The blob is neither lost nor damaged."""

    is_lasting = True

    def __init__(self, storage_class: str) -> None:
        message = f"the content is archived in the S3 storage class {storage_class} until it is restored"
        super().__init__(message, s3_code="InvalidObjectState")
        self.storage_class = storage_class
