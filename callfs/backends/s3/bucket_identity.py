"""Checks that a bucket prefix and the metadata store belong together, before either is used."""

from collections.abc import Awaitable, Callable

import msgspec
from msgspec.structs import replace

from callfs.backends.s3.errors import S3Fault, S3Refusal, advice
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.request import content_of
from callfs.backends.s3.settings import S3Keys, S3Settings
from callfs.encryption.keys import Fingerprints, conflicting
from callfs.errors import KeysUnusable, PeerUnavailable, S3Unusable

ReferencesBlobs = Callable[[], Awaitable[bool]]

_VERSION = 1
_ENCRYPTED_VERSION = 2
_PROBE = content_of([b"CallFS writes and deletes this at each start, to see whether it may.\n"])


_ENCRYPTION_OFF_HINT = 'backend.s3_server_side_encryption to "" (the bucket\'s own default)'


class StoreMark(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The content of the ``callfs-store`` object.

    :param store_id: the ID of the metadata store that owns the prefix, as 32 hex digits.
    :param version: the version of the key layout. It is 2 if blobs may be encrypted.
    :param fingerprints: the fingerprints of the keys that blobs may be encrypted with, by key number.
    """

    store_id: str
    version: int
    fingerprints: dict[int, str] = {}


class S3Identity:
    """Reads and writes the ``callfs-store`` object, which records the metadata store that owns a prefix."""

    def __init__(self, objects: S3Objects, keys: S3Keys, settings: S3Settings) -> None:
        self._objects = objects
        self._keys = keys
        self._settings = settings

    async def verify_or_claim(
        self, store_id: str, store_was_empty: bool, references_blobs: ReferencesBlobs
    ) -> None:
        """
        Verify that the bucket is readable and writable, and that the prefix belongs to this store.

        A new prefix is claimed, unless the store references blobs that should be in it.

        :param store_was_empty: whether the store was just created or contains only the root directory.
        :param references_blobs: returns whether the store references blobs on S3. It is called only for a new
            prefix.
        :raises S3Unusable: the bucket cannot be used.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable. Retry later.
        """
        try:
            has_blobs = await self._has_blobs()
            marker = await self._read()
            if marker is None:
                self._refuse_unmarked(has_blobs)
                if await references_blobs():
                    raise S3Unusable(self._wrong_prefix_message(store_id))
            else:
                self._refuse_foreign(marker, store_id, store_was_empty)
            await self._check_writes()
            if marker is None:
                self._refuse_foreign(await self._claim(store_id), store_id, store_was_empty)
            await self._objects.delete(self._keys.probe)
            # If the server ignores If-None-Match, two stores that start simultaneously can both claim the prefix,
            # and the later marker overwrites the earlier one. Read it again to detect that.
            marker = await self._read()
            if marker is None:
                raise self._vanished_error()
            self._refuse_foreign(marker, store_id, store_was_empty)
        except S3Fault as error:
            text = advice(error, self._settings)
            raise (PeerUnavailable(text) if error.is_transient else S3Unusable(text)) from error

    async def marker(self) -> StoreMark | None:
        """
        Return the marker of the prefix, or ``None`` if it is unclaimed. Writes nothing.

        :raises S3Unusable: the bucket cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        try:
            return await self._read()
        except S3Fault as error:
            text = advice(error, self._settings)
            raise (PeerUnavailable(text) if error.is_transient else S3Unusable(text)) from error

    async def verify(self, store_id: str, store_was_empty: bool) -> None:
        """
        Verify that the prefix belongs to this store. Writes nothing, even if the prefix is new.

        :param store_was_empty: as in :meth:`verify_or_claim`.
        :raises S3Unusable: the prefix does not belong to this store, or cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable. Retry later.
        """
        try:
            has_blobs = await self._has_blobs()
            marker = await self._read()
        except S3Fault as error:
            text = advice(error, self._settings)
            raise (PeerUnavailable(text) if error.is_transient else S3Unusable(text)) from error
        if marker is None:
            self._refuse_unmarked(has_blobs)
            raise S3Unusable(
                "The bucket's prefix is empty, and doesn't belong to any metadata store. If a node has used S3 "
                "before, correct backend.s3_bucket_name or backend.s3_key_prefix. Otherwise, the first node that "
                f"starts will claim the prefix. ({self._location})"
            )
        self._refuse_foreign(marker, store_id, store_was_empty)

    async def mark_encrypted(self, recorded: Fingerprints, candidate: Fingerprints) -> None:
        """See :meth:`callfs.backends.s3.backend.S3Backend.mark_encrypted`."""
        try:
            if (old := await self._read()) is None:
                raise self._vanished_error()
            if number := conflicting({**recorded, **candidate}, old.fingerprints):
                raise KeysUnusable(
                    f"the bucket has objects under a different key {number}; use their key file, or add "
                    f"another key with callfs encryption keygen ({self._location})"
                )
            new = replace(old, version=_ENCRYPTED_VERSION, fingerprints={**recorded, **old.fingerprints})
            if new != old:
                data = msgspec.json.format(msgspec.json.encode(new)) + b"\n"
                await self._objects.put(self._keys.identity, content_of([data]))
        except S3Fault as error:
            text = advice(error, self._settings)
            raise (PeerUnavailable(text) if error.is_transient else S3Unusable(text)) from error

    async def _check_writes(self) -> None:
        """
        Write the probe object, and verify that it is encrypted if the settings require that.

        :raises S3Unusable: the server cannot encrypt, or accepts the request without encrypting.
        """
        requested, policy = self._settings.server_side_encryption, self._objects.client.read_policy
        try:
            applied = await self._objects.put(self._keys.probe, _PROBE, policy=policy)
        except S3Refusal as refusal:
            if not requested or not refusal.is_transient:
                raise
            # SeaweedFS without an encryption key always responds with 500 to a request for encryption.
            await self._objects.put(self._keys.probe, _PROBE, encrypted=False, policy=policy)
            try:
                applied = await self._objects.put(self._keys.probe, _PROBE, policy=policy)
            except S3Refusal as retry_error:
                raise S3Unusable(
                    f"The server stores unencrypted objects but fails to store encrypted ones ({requested}), "
                    "because it has no encryption key. Configure a key on the server, or set "
                    f"{_ENCRYPTION_OFF_HINT}. ({self._location}) [{retry_error}]"
                ) from retry_error
        if requested and applied != requested:
            raise S3Unusable(
                f"The server did not apply the requested encryption ({requested}): it stored an object with "
                f"{applied or 'no encryption'}. Set {_ENCRYPTION_OFF_HINT} if that is acceptable, or use another "
                f"server. ({self._location})"
            )

    async def _has_blobs(self) -> bool:
        """Return whether the prefix contains any blobs, including quarantined ones."""
        # Without list permission, S3 responds with 403 for a missing object. Listing first detects that case.
        pages = [await self._objects.list(prefix, limit=1) for prefix in (self._keys.blobs, self._keys.quarantine)]
        return any(page.objects for page in pages)

    async def _read(self) -> StoreMark | None:
        try:
            data = await self._objects.read(self._keys.identity)
        except S3Refusal as refusal:
            if refusal.is_missing:
                return None
            raise
        try:
            marker = msgspec.json.decode(data, type=StoreMark)
        except msgspec.DecodeError as error:
            raise S3Unusable(
                f"The object {self._keys.identity} in the bucket {self._settings.bucket} is damaged ({error}). "
                "Restore it."
            ) from error
        if marker.version not in (_VERSION, _ENCRYPTED_VERSION):
            raise S3Unusable(
                f"The bucket {self._settings.bucket} has layout version {marker.version}, but this program "
                f"supports version {_ENCRYPTED_VERSION}; upgrade CallFS."
            )
        return marker

    async def _claim(self, store_id: str) -> StoreMark:
        """
        Claim the prefix for this store unless another node has done so first, and return the resulting marker.
        """
        found = await self._read()
        if found is not None:
            return found
        data = msgspec.json.format(_encode_marker(store_id)) + b"\n"
        try:
            await self._objects.put(self._keys.identity, content_of([data]), only_new=True)
        except S3Refusal as refusal:
            if refusal.code == "NotImplemented":
                # Some older S3-compatible servers lack conditional writes. Rely on reading the marker back.
                await self._objects.put(self._keys.identity, content_of([data]))
            elif refusal.code != "PreconditionFailed":
                raise
        found = await self._read()
        if found is None:
            raise self._vanished_error()
        return found

    def _vanished_error(self) -> S3Unusable:
        return S3Unusable(
            f"The object {self._keys.identity} disappeared immediately after it was written ({self._location})."
        )

    @property
    def _location(self) -> str:
        return self._settings.location

    def _refuse_unmarked(self, has_blobs: bool) -> None:
        if has_blobs:
            raise S3Unusable(
                f"The bucket contains blobs, but its object {self._keys.identity} is missing, so the metadata "
                "store that they belong to is unknown. Restore the object from a backup or a previous version, or "
                f"choose another backend.s3_key_prefix. ({self._location})"
            )

    def _wrong_prefix_message(self, store_id: str) -> str:
        return (
            "The metadata store references files on S3, but the bucket's prefix is new and empty, so they must "
            "be elsewhere. Correct backend.s3_bucket_name, backend.s3_key_prefix or backend.s3_endpoint. If the "
            "bucket is lost and has been replaced, run callfs restore --bucket-lost with a backup that includes "
            f"S3. Without one, create an object {self._keys.identity} in the bucket whose content is "
            f"{_encode_marker(store_id).decode()}; files whose only copy was on S3 are then lost. "
            f"({self._location})"
        )

    def _refuse_foreign(self, marker: StoreMark, store_id: str, store_was_empty: bool) -> None:
        if marker.store_id == store_id:
            return
        which = "a new, empty metadata store" if store_was_empty else "another metadata store"
        raise S3Unusable(
            f"The bucket's prefix belongs to the metadata store {marker.store_id}, but the configured one is "
            f"{which}, {store_id}. Restore the metadata store from its backup, or point the configuration at the "
            f"right one. To start over with a new store, choose another backend.s3_key_prefix. ({self._location})"
        )


def _encode_marker(store_id: str) -> bytes:
    return msgspec.json.encode(StoreMark(store_id=store_id, version=_VERSION))
