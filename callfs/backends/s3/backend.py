"""The backend that stores blobs as objects in an S3 bucket."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.backends.interfaces import (
    BlobArchived,
    BlobMissing,
    BlobStat,
    CommittedBlob,
    Hasher,
    IBlobBackend,
    IBlobReader,
    ICopyingBackend,
    IJoiningBackend,
    IRangeBackend,
    ISidecarBackend,
    IStagedBlob,
)
from callfs.backends.localfs.disk import no_space_error
from callfs.backends.localfs.labels import Label
from callfs.backends.s3.bucket_identity import ReferencesBlobs, S3Identity
from callfs.backends.s3.client import S3Client
from callfs.backends.s3.errors import ARCHIVE_CLASSES, Cause, S3Fault, S3ReadOnly, S3Refusal, advice
from callfs.backends.s3.labels import ObjectLabel, parse_label
from callfs.backends.s3.multipart_requests import S3Copier, S3Multipart
from callfs.backends.s3.objects import LIST_PAGE_SIZE, OpenObject, S3Objects
from callfs.backends.s3.part_collector import PartCollector
from callfs.backends.s3.part_memory import PartMemory
from callfs.backends.s3.parts import MAX_LARGE_BUDGETS_BYTES, CopyLimits, large_budget_bytes
from callfs.backends.s3.quarantine import S3Quarantine
from callfs.backends.s3.reader import FIRST_REQUEST_BYTES, S3BlobReader
from callfs.backends.s3.request import content_of
from callfs.backends.s3.settings import S3Keys, S3Settings
from callfs.backends.s3.shared_object import SharedObject
from callfs.backends.s3.sidecar_objects import S3Sidecars
from callfs.backends.s3.spills import S3Spills
from callfs.backends.s3.upload import S3StagedBlob
from callfs.backends.s3.xml import ListedObject
from callfs.backends.shared_digest import SharedDigest
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.backends.whole_blobs import store_in_steps
from callfs.encryption.keys import Fingerprints, Keyring
from callfs.errors import CallFSError, InsufficientStorage, InternalError, PeerUnavailable, ServiceUnavailable
from callfs.ids import is_blob_id, key_number
from callfs.model import ByteRange, encrypted_size
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, shielded
from callfs.runtime.threads import ThreadRunner
from callfs.runtime.written_file import current_file

_SAMPLE_SIZE = 100
_MAX_SAMPLES = 6

_log = Logger()


def translate_write_error(error: S3Fault, settings: S3Settings, operation: str, blob_id: str) -> CallFSError:
    """
    Log a failed write, and return the error to raise to the caller. Clients never see the cause.

    :return: ``InsufficientStorage`` if the bucket is full or read-only, ``PeerUnavailable`` if a retry may succeed,
        and ``InternalError`` otherwise.
    """
    if isinstance(error, S3ReadOnly):
        return InsufficientStorage(str(error))
    _log_error(error, settings, operation, blob_id)
    if isinstance(error, S3Refusal) and error.cause is Cause.FULL:
        return no_space_error()
    if archived := _as_archived(error):  # the source of a copy
        return archived
    # MinIO discards multipart uploads when its disk is full, so a new upload may succeed.
    if error.is_transient or (isinstance(error, S3Refusal) and error.code == "NoSuchUpload"):
        return PeerUnavailable("The storage for this content is temporarily unavailable.")
    return InternalError("The content could not be stored.")


def translate_read_error(error: S3Fault, settings: S3Settings, operation: str, blob_id: str) -> CallFSError:
    """Log a failed read, and return the ``PeerUnavailable`` error to raise to the caller."""
    _log_error(error, settings, operation, blob_id)
    return _as_archived(error) or PeerUnavailable("The content is temporarily unreadable.")


def _as_archived(error: S3Fault) -> BlobArchived | None:
    if isinstance(error, S3Refusal) and error.cause is Cause.ARCHIVED:
        return BlobArchived(error.storage_class or "GLACIER or a similar one")
    return None


def _log_error(error: S3Fault, settings: S3Settings, operation: str, blob_id: str) -> None:
    _log.error(
        "{operation} of blob {blob_id} failed: {advice}",
        event="s3_fault",
        operation=operation,
        blob_id=blob_id,
        code=error.code if isinstance(error, S3Refusal) else type(error).__name__,
        advice=advice(error, settings),
    )


@implementer(IBlobBackend, ICopyingBackend, IJoiningBackend, IRangeBackend, ISidecarBackend)
class S3Backend:
    """
    A backend that stores each blob as an object, under a prefix shared by all nodes of one metadata store.

    :param pool: the thread pool for hashing and credential lookups. The caller starts and stops it.
    :param now: returns the current timestamp in microseconds.
    :param clock: the clock used for timeouts and retry delays.
    :param random: returns a random number from 0 to 1, for retry jitter.
    :param on_recovered: called when S3 responds again after a request failed because it was unavailable.
    :param copy_limits: S3's size limits for server-side copies.
    :param keyring: the keys for labels. Content is encrypted by :mod:`callfs.backends.encrypted`.
    :param part_memory: the memory for the parts of uploads.
    :ivar location: the bucket, prefix and endpoint.
    :ivar client: the client that sends all requests.
    :ivar staged_elsewhere: returns the IDs of the blobs that other processes of this node are writing.
    :ivar on_archived: called with the ID and the storage class of an archived blob that could not be opened.
    """

    name = "s3"

    def __init__(
        self,
        settings: S3Settings,
        *,
        reactor: Any,
        pool: ThreadPool,
        now: Callable[[], int],
        clock: IReactorTime,
        random: Callable[[], float],
        part_memory: PartMemory,
        on_recovered: Callable[[], None] = lambda: None,
        copy_limits: CopyLimits = CopyLimits(),
        keyring: Keyring | None = None,
    ) -> None:
        self._part_memory = part_memory
        self._keyring = keyring or Keyring()
        self.has_failed_check = False
        self.location = settings.location
        self._settings = settings
        self._now = now
        self._keys = S3Keys(settings.key_prefix)
        self._jobs = ThreadRunner(reactor, pool)
        self.client = S3Client(
            settings,
            reactor=reactor,
            jobs=self._jobs,
            now=now,
            clock=clock,
            random=random,
            on_recovered=on_recovered,
        )
        self._objects = S3Objects(self.client, settings)
        self._multipart = S3Multipart(self._objects, settings, self._jobs)
        self._copier = S3Copier(self._objects, self._multipart, copy_limits)
        self._quarantine = S3Quarantine(self._objects, self._copier, self._keys)
        self._sidecars = S3Sidecars(self._objects, self._keys)
        self._spills = S3Spills(self._objects, self._keys, self._jobs)
        self._identity = S3Identity(self._objects, self._keys, settings)
        self._staged: dict[str, S3StagedBlob] = {}
        self._copy_targets: set[str] = set()
        self._witness = SharedObject(self._objects, self._keys.witness)
        self._claim = SharedObject(self._objects, self._keys.claim)
        self._readers: set[S3BlobReader] = set()
        self.staged_elsewhere: Callable[[], Deferred[Collection[str]]] = lambda: succeed(())
        self.on_archived: Callable[[str, str], None] = lambda _blob_id, _storage_class: None

    @returns_deferred
    async def verify_or_claim(
        self, store_id: str, store_was_empty: bool, references_blobs: ReferencesBlobs
    ) -> None:
        """
        Verify that the bucket is usable and belongs to this metadata store, claiming the prefix if it is new.

        Call this before any other method.

        :param store_id: the ID of the metadata store.
        :param store_was_empty: whether the store was just created or contains only the root directory.
        :param references_blobs: returns whether the store references blobs on S3, which a new prefix would lack. It
            is called only for a new prefix.
        :raises callfs.errors.S3Unusable: the bucket is unusable. The message tells the operator how to fix it.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable, for the reason in the message. Retry later.
        """
        await self._identity.verify_or_claim(store_id, store_was_empty, references_blobs)

    @returns_deferred
    async def owner(self) -> str | None:
        """
        Return the ID of the metadata store that owns the bucket's prefix, or ``None`` if it is unclaimed.

        :raises callfs.errors.S3Unusable: the bucket cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        marker = await self._identity.marker()
        return None if marker is None else marker.store_id

    @returns_deferred
    async def verify(self, store_id: str, store_was_empty: bool) -> None:
        """
        Verify that the bucket belongs to this metadata store, without writing. This is for read-only tools.

        :raises callfs.errors.S3Unusable: as for :meth:`verify_or_claim`, and also if the prefix is new.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable, for the reason in the message.
        """
        await self._identity.verify(store_id, store_was_empty)

    @returns_deferred
    async def mark_encrypted(self, recorded: Fingerprints, candidate: Fingerprints) -> None:
        """
        Add the store's fingerprints to the verified bucket's marker, and mark the bucket as encrypted.

        :param candidate: a key that is about to be enabled, which is only compared.
        :raises callfs.errors.KeysUnusable: the marker has another fingerprint for one of the key numbers.
        :raises callfs.errors.S3Unusable: the marker cannot be read or written.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        await self._identity.mark_encrypted(recorded, candidate)

    @returns_deferred
    async def fingerprints(self) -> Fingerprints:
        """Return the keys that blobs may be encrypted with. Raises the errors of :meth:`owner`."""
        marker = await self._identity.marker()
        return {} if marker is None else marker.fingerprints

    @returns_deferred
    async def read_label(self, blob_id: str) -> Label | None:
        """Return the label of a blob, or ``None`` if it has none."""
        headers = await self._translate_read("stat", blob_id, self._objects.headers(self._keys.blob(blob_id)))
        return parse_label(headers, blob_id, self._keyring)

    async def read_witness(self) -> bytes | None:
        """
        Return the content of the ``callfs-witness`` object, or ``None`` if it does not exist.

        :raises callfs.errors.PeerUnavailable: S3 did not respond, or rejected the request.
        """
        return await self._with_advice(self._witness.read())

    async def write_witness(self, data: bytes) -> bool:
        """Replace the witness, or return false if it has changed since :meth:`read_witness`, whose errors apply."""
        return await self._with_advice(self._witness.replace(data))

    async def read_claim(self) -> bytes | None:
        """Like :meth:`read_witness`, for the ``callfs-claim`` object."""
        return await self._with_advice(self._claim.read())

    async def write_claim(self, data: bytes) -> None:
        """Replace the claim. Raises the errors of :meth:`read_witness`."""
        await self._with_advice(self._claim.write(data))

    async def write_probe(self, token: str) -> None:
        """Create an object for the other nodes to look for. Raises the errors of :meth:`read_witness`."""
        await self._with_advice(self._objects.put(self._keys.peer_probe(token), content_of([token.encode()])))

    async def has_probe(self, token: str) -> bool:
        """Return whether the object of :meth:`write_probe` exists."""
        return await self._with_advice(SharedObject(self._objects, self._keys.peer_probe(token)).read()) is not None

    async def delete_probe(self, token: str) -> None:
        """Delete the object of :meth:`write_probe`."""
        await self._with_advice(self._objects.delete(self._keys.peer_probe(token)))

    async def _with_advice[T](self, work: Awaitable[T]) -> T:
        try:
            return await work
        except S3Fault as error:
            raise PeerUnavailable(advice(error, self._settings)) from error

    @returns_deferred
    async def check(self) -> None:
        """
        Check that S3 is available.

        :raises callfs.errors.PeerUnavailable: S3 did not respond, or rejected the request. The cause is logged.
        """
        try:
            await self._objects.list(self._keys.blobs, limit=1, policy=self.client.check_policy)
        except S3Fault as error:
            self.has_failed_check = True
            is_rejected = isinstance(error, S3Refusal) and not error.is_transient
            translate_read_error(error, self._settings, "check", "")
            text = "S3 rejects requests" if is_rejected else "S3 is not responding"
            raise PeerUnavailable(f"{text}; see the log for details") from error
        self.has_failed_check = False

    @returns_deferred
    async def foreign_keys(self, limit: int) -> list[str]:
        """
        Return up to ``limit`` keys under the prefix that CallFS did not write. Its own ranges are only sampled.

        :raises callfs.errors.PeerUnavailable: S3 did not respond, or rejected the request.
        """
        keys, found, after = self._keys, list[str](), ""
        for _ in range(_MAX_SAMPLES):
            try:
                page = await self._objects.list(
                    self._settings.key_prefix, after, _SAMPLE_SIZE, self.client.check_policy
                )
            except S3Fault as error:
                raise PeerUnavailable(advice(error, self._settings)) from error
            found += [each.key for each in page.objects if not keys.is_own(each.key) and not each.key.endswith("/")]
            if len(found) >= limit or not page.truncated:
                break
            after = page.objects[-1].key
            ranges = (keys.blobs, keys.quarantine, keys.spills, keys.sidecars)
            after = max([after, *(f"{start}~" for start in ranges if after.startswith(start))])
        return found[:limit]

    def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> Deferred[IStagedBlob]:
        """
        See :meth:`IBlobBackend.stage`. No request is sent until the first part is full or the blob is committed.
        """
        if not is_blob_id(blob_id) or blob_id in self._staged:
            return fail(ValueError(f"invalid or duplicate ID for a new blob: {blob_id!r}"))
        if wanted := large_budget_bytes(declared_size):
            held = sum(each.large_budget_bytes for each in self._staged.values())
            if held and held + wanted > MAX_LARGE_BUDGETS_BYTES:
                return fail(ServiceUnavailable("too many very large uploads to S3 are running; retry later"))
        self._staged[blob_id] = staged = S3StagedBlob(
            self._keys.blob(blob_id),
            declared_size,
            hashers,
            sha256=sha256,
            label=self._new_label(blob_id),
            collector=PartCollector(blob_id, declared_size, self._part_memory, self._spills),
            objects=self._objects,
            multipart=self._multipart,
            jobs=self._jobs,
            translate=lambda error: translate_write_error(error, self._settings, "upload", blob_id),
            store_sidecar=lambda sidecar: self._sidecars.write(blob_id, sidecar),
            on_done=lambda: self._unregister(blob_id),
            is_ciphertext=bool(key_number(blob_id)),
        )
        return succeed(staged)

    @property
    def staged(self) -> Collection[str]:
        """The IDs of the blobs that this process is writing."""
        return [*self._staged, *self._copy_targets]

    def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        return store_in_steps(self, blob_id, data, sha256)

    def open(self, blob_id: str) -> Deferred[IBlobReader]:
        """See :meth:`IBlobBackend.open`. This also starts downloading the beginning of the blob."""
        first_bytes = FIRST_REQUEST_BYTES
        if is_blob_id(blob_id) and key_number(blob_id):
            first_bytes = encrypted_size(first_bytes)
        return self.open_range(blob_id, ByteRange(0, first_bytes))

    def open_range(self, blob_id: str, span: ByteRange) -> Deferred[IBlobReader]:
        """See :meth:`IRangeBackend.open_range`."""
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        return release_if_cancelled(self._open(blob_id, span), lambda reader: reader.close())

    @returns_deferred
    async def read_sidecar(self, blob_id: str) -> bytes | None:
        """See :meth:`ISidecarBackend.read_sidecar`."""
        if not is_blob_id(blob_id):
            return None
        return await self._translate_read("open", blob_id, self._sidecars.read(blob_id))

    def write_sidecar(self, blob_id: str, sidecar: bytes) -> Deferred[None]:
        """See :meth:`ISidecarBackend.write_sidecar`."""
        return self._change("write_sidecar", blob_id, lambda: self._sidecars.restore(blob_id, sidecar))

    def delete(self, blob_id: str, size: int | None = None) -> Deferred[None]:
        return self._change("delete", blob_id, lambda: self._delete(blob_id, size))

    def set_aside(self, blob_id: str) -> Deferred[None]:
        """See :meth:`IBlobBackend.set_aside`. A missing blob is not an error."""
        return self._change("set_aside", blob_id, lambda: self._quarantine.add(blob_id, self._now()))

    @returns_deferred
    async def list_set_aside(self, after: str = "", limit: int = 1000) -> list[BlobStat]:
        """See :meth:`IBlobBackend.list_set_aside`. Blobs are ordered by ID."""
        return await self._translate_read("list_set_aside", after, self._quarantine.page(after, limit))

    def put_back(self, blob_id: str) -> Deferred[None]:
        return self._change("put_back", blob_id, lambda: self._quarantine.restore(blob_id))

    def purge_set_aside(self, before_at: int) -> Deferred[int]:
        return shielded(self._translate_write("purge_set_aside", "", self._quarantine.purge(before_at)))

    @returns_deferred
    async def stat(self, blob_id: str) -> BlobStat:
        if not is_blob_id(blob_id):
            raise BlobMissing(blob_id)
        found = await self._translate_read("stat", blob_id, self._objects.head(self._keys.blob(blob_id)))
        return _stat(blob_id, found)

    @returns_deferred
    async def list_blobs(self, after: str = "", limit: int = 1000) -> list[BlobStat]:
        """
        See :meth:`IBlobBackend.list_blobs`. Blobs are ordered by the last two characters of the ID, then by ID.
        """
        return await self._translate_read("list_blobs", after, self._list_blobs(after, limit))

    def remove_stale_staged(self, before_at: int) -> Deferred[int]:
        """
        See :meth:`IBlobBackend.remove_stale_staged`.

        The bucket also holds the in-flight uploads of other nodes, so ``before_at`` must be old enough to exclude
        them.
        """
        return shielded(self._translate_write("remove_stale_staged", "", self._remove_stale(before_at)))

    def copy(self, from_blob_id: str, to_blob_id: str) -> Deferred[BlobStat]:
        if not is_blob_id(from_blob_id):
            return fail(BlobMissing(from_blob_id))
        if not is_blob_id(to_blob_id) or to_blob_id in self._staged or to_blob_id in self._copy_targets:
            return fail(ValueError(f"invalid or duplicate ID for a new blob: {to_blob_id!r}"))
        return shielded(self._translate_write("copy", from_blob_id, self._copy(from_blob_id, to_blob_id)))

    def join(self, sources: Sequence[tuple[str, int]], to_blob_id: str) -> Deferred[bool]:
        """See :meth:`IJoiningBackend.join`."""
        if not is_blob_id(to_blob_id) or to_blob_id in self.staged:
            return fail(ValueError(f"invalid or duplicate ID for a new blob: {to_blob_id!r}"))
        return shielded(self._translate_write("copy", to_blob_id, self._join(sources, to_blob_id)))

    def abort(self) -> None:
        """
        Immediately fail all in-flight and future operations, including commits.

        This is for a node that cannot wait for S3 any longer. The orphan sweep removes anything left in the bucket.
        """
        self.client.abort()

    @returns_deferred
    async def close(self) -> None:
        """See :meth:`IBlobBackend.close`. In-flight commits finish first, and open readers are closed."""
        while self._staged:
            for staged in list(self._staged.values()):
                await staged.abort()
        for reader in list(self._readers):
            reader.close()
        await self.client.close()

    def _new_label(self, blob_id: str) -> ObjectLabel:
        """Return the label for a blob of the file that the caller is writing."""
        return ObjectLabel(blob_id, current_file() if self._settings.labels else None, self._keyring)

    def _unregister(self, blob_id: str) -> None:
        self._staged.pop(blob_id, None)

    @returns_deferred
    async def _open(self, blob_id: str, span: ByteRange) -> IBlobReader:
        key = self._keys.blob(blob_id)
        opened = await self._translate_read("open", blob_id, self._open_object(key, span))
        reader = S3BlobReader(
            self._objects,
            key,
            opened,
            translate=lambda error: translate_read_error(error, self._settings, "read", blob_id),
            on_closed=self._readers.discard,
        )
        self._readers.add(reader)
        return reader

    async def _open_object(self, key: str, span: ByteRange) -> OpenObject | None:
        """Open a range of an object. Return ``None`` for an empty object, for which S3 rejects every range."""
        try:
            return await self._objects.open(key, span.start, span.end)
        except S3Refusal as error:
            if error.code == "InvalidRange" and span.start:
                return await self._open_object(key, ByteRange(0, 1))  # its size shows that it is truncated
            if error.code != "InvalidRange" or (await self._objects.head(key)).size:
                raise
            return None

    async def _list_blobs(self, after: str, limit: int) -> list[BlobStat]:
        found: list[BlobStat] = []
        start_after = self._keys.blob(after) if after else ""
        while len(found) < limit:
            page = await self._objects.list(self._keys.blobs, start_after, min(limit - len(found), LIST_PAGE_SIZE))
            for item in page.objects:
                blob_id = self._keys.blob_id(item.key)
                if blob_id is not None:
                    found.append(_stat(blob_id, item))
            if not page.truncated:
                break
            start_after = page.objects[-1].key
        return found

    async def _remove_stale(self, before_at: int) -> int:
        elsewhere = await self.staged_elsewhere()
        own = {self._keys.blob(blob_id) for blob_id in (*self.staged, *elsewhere)}
        removed = 0
        for prefix in (self._keys.blobs, self._keys.quarantine):
            for upload in await self._multipart.list_stale(prefix, before_at):
                is_stale = self._keys.is_own(upload.key) and upload.key not in own
                if is_stale and await self._multipart.abort(upload.key, upload.upload_id):
                    removed += 1
        return removed + await self._spills.remove_stale(before_at, {*self.staged, *elsewhere})

    async def _delete(self, blob_id: str, size: int | None) -> None:
        await self._objects.delete(self._keys.blob(blob_id))
        if size is None or size > CHUNK_BYTES:
            await self._sidecars.delete(blob_id)

    async def _copy(self, from_blob_id: str, to_blob_id: str) -> BlobStat:
        self._copy_targets.add(to_blob_id)
        try:
            label = self._new_label(to_blob_id)
            copied = await self._copier.copy(self._keys.blob(from_blob_id), self._keys.blob(to_blob_id), label)
            if copied.size > CHUNK_BYTES:
                await self._sidecars.copy(from_blob_id, to_blob_id)
            return _stat(to_blob_id, copied)
        except S3Refusal as error:
            if error.is_missing:
                raise BlobMissing(from_blob_id) from error
            raise
        finally:
            self._copy_targets.discard(to_blob_id)

    async def _join(self, sources: Sequence[tuple[str, int]], to_blob_id: str) -> bool:
        objects = [(self._keys.blob(blob_id), size) for blob_id, size in sources]
        self._copy_targets.add(to_blob_id)
        try:
            return await self._copier.join(objects, self._keys.blob(to_blob_id), self._new_label(to_blob_id))
        finally:
            self._copy_targets.discard(to_blob_id)

    def _change(self, operation: str, blob_id: str, start: Callable[[], Awaitable[None]]) -> Deferred[None]:
        """Modify a committed blob. The operation is shielded from cancellation."""
        if not is_blob_id(blob_id):
            return succeed(None)
        return shielded(self._translate_write(operation, blob_id, start()))

    @returns_deferred
    async def _translate_write[T](self, operation: str, blob_id: str, work: Awaitable[T]) -> T:
        try:
            return await work
        except S3Fault as error:
            raise translate_write_error(error, self._settings, operation, blob_id) from error

    async def _translate_read[T](self, operation: str, blob_id: str, work: Awaitable[T]) -> T:
        try:
            return await work
        except S3Fault as error:
            if isinstance(error, S3Refusal) and error.is_missing:
                raise BlobMissing(blob_id) from error
            translated = translate_read_error(error, self._settings, operation, blob_id)
            if isinstance(translated, BlobArchived):
                self.on_archived(blob_id, translated.storage_class)
            raise translated from error


def _stat(blob_id: str, found: ListedObject) -> BlobStat:
    archive_class = found.storage_class if found.storage_class in ARCHIVE_CLASSES else ""
    return BlobStat(id=blob_id, size=found.size, modified_at=found.modified_at, archive_class=archive_class)
