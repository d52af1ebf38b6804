"""Checks that a bucket prefix and the metadata store belong together, before either is used."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from callfs.backends.s3.errors import S3Fault, S3Refusal, advice
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.request import content_of
from callfs.backends.s3.settings import S3Keys, S3Settings
from callfs.errors import PeerUnavailable, S3Unusable

NamesBlobs = Callable[[], Awaitable[bool]]

_VERSION = 1
_PROBE = content_of([b"CallFS writes and deletes this at each start, to see whether it may.\n"])


_OFF = 'backend.s3_server_side_encryption to "" (the bucket\'s own default)'


class StoreMark(msgspec.Struct, frozen=True, kw_only=True):
    """
    The content of the ``callfs-store`` object.

    :param store_id: the ID of the metadata store that owns the prefix, as 32 hex digits.
    :param version: the version of the key layout.
    """

    store_id: str
    version: int


class S3Identity:
    """Reads and writes the ``callfs-store`` object, which records the metadata store that owns a prefix."""

    def __init__(self, objects: S3Objects, keys: S3Keys, settings: S3Settings) -> None:
        self._objects = objects
        self._keys = keys
        self._settings = settings

    async def recognise(self, store_id: str, store_was_empty: bool, names_blobs: NamesBlobs) -> None:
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
            mark = await self._read()
            if mark is None:
                self._refuse_unmarked(has_blobs)
                if await names_blobs():
                    raise S3Unusable(self._misplaced(store_id))
            else:
                self._refuse_foreign(mark, store_id, store_was_empty)
            await self._check_writes()
            if mark is None:
                self._refuse_foreign(await self._claim(store_id), store_id, store_was_empty)
            await self._objects.delete(self._keys.probe)
            # If the server ignores If-None-Match, two stores that start simultaneously can both claim the prefix,
            # and the later marker overwrites the earlier one. Read it again to detect that.
            mark = await self._read()
            if mark is None:
                raise self._vanished()
            self._refuse_foreign(mark, store_id, store_was_empty)
        except S3Fault as fault:
            text = advice(fault, self._settings)
            raise (PeerUnavailable(text) if fault.passing else S3Unusable(text)) from fault

    async def owner(self) -> str | None:
        """
        Return the ID of the metadata store that owns the prefix, or ``None`` if it is unclaimed. Writes nothing.

        :raises S3Unusable: the bucket cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        try:
            mark = await self._read()
        except S3Fault as fault:
            text = advice(fault, self._settings)
            raise (PeerUnavailable(text) if fault.passing else S3Unusable(text)) from fault
        return None if mark is None else mark.store_id

    async def confirm(self, store_id: str, store_was_empty: bool) -> None:
        """
        Verify that the prefix belongs to this store. Writes nothing, even if the prefix is new.

        :param store_was_empty: as in :meth:`verify_or_claim`.
        :raises S3Unusable: the prefix does not belong to this store, or cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable. Retry later.
        """
        try:
            has_blobs = await self._has_blobs()
            mark = await self._read()
        except S3Fault as fault:
            text = advice(fault, self._settings)
            raise (PeerUnavailable(text) if fault.passing else S3Unusable(text)) from fault
        if mark is None:
            self._refuse_unmarked(has_blobs)
            raise S3Unusable(
                "The bucket's prefix is empty, and doesn't belong to any metadata store. If a node has used S3 "
                "before, correct backend.s3_bucket_name or backend.s3_key_prefix. Otherwise, the first node that "
                f"starts will claim the prefix. ({self._place})"
            )
        self._refuse_foreign(mark, store_id, store_was_empty)

    async def _check_writes(self) -> None:
        """
        Write the probe object, and verify that it is encrypted if the settings require that.

        :raises S3Unusable: the server cannot encrypt, or accepts the request without encrypting.
        """
        asked, policy = self._settings.server_side_encryption, self._objects.client.read_policy
        try:
            done = await self._objects.put(self._keys.probe, _PROBE, policy=policy)
        except S3Refusal as refusal:
            if not asked or not refusal.passing:
                raise
            # SeaweedFS without an encryption key always responds with 500 to a request for encryption.
            await self._objects.put(self._keys.probe, _PROBE, encrypted=False, policy=policy)
            try:
                done = await self._objects.put(self._keys.probe, _PROBE, policy=policy)
            except S3Refusal as again:
                raise S3Unusable(
                    f"The server stores unencrypted objects but fails to store encrypted ones ({asked}), because "
                    f"it has no encryption key. Configure a key on the server, or set {_OFF}. ({self._place}) "
                    f"[{again}]"
                ) from again
        if asked and done != asked:
            raise S3Unusable(
                f"The server did not apply the requested encryption ({asked}): it stored an object with "
                f"{done or 'no encryption'}. Set {_OFF} if that is acceptable, or use another server. "
                f"({self._place})"
            )

    async def _has_blobs(self) -> bool:
        """Return whether the prefix contains any blobs, including quarantined ones."""
        # Without list permission, S3 responds with 403 for a missing object. Listing first detects that case.
        pages = [await self._objects.list(prefix, limit=1) for prefix in (self._keys.blobs, self._keys.aside)]
        return any(page.objects for page in pages)

    async def _read(self) -> StoreMark | None:
        try:
            data = await self._objects.read(self._keys.identity)
        except S3Refusal as refusal:
            if refusal.is_missing:
                return None
            raise
        try:
            mark = msgspec.json.decode(data, type=StoreMark)
        except msgspec.DecodeError as error:
            raise S3Unusable(
                f"The object {self._keys.identity} in the bucket {self._settings.bucket} is damaged ({error}). "
                "Restore it."
            ) from error
        if mark.version != _VERSION:
            raise S3Unusable(
                f"The bucket {self._settings.bucket} has layout version {mark.version}, but this program supports "
                f"version {_VERSION}; upgrade CallFS."
            )
        return mark

    async def _claim(self, store_id: str) -> StoreMark:
        """
        Claim the prefix for this store unless another node has done so first, and return the resulting marker.
        """
        found = await self._read()
        if found is not None:
            return found
        data = msgspec.json.format(_encoded(store_id)) + b"\n"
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
            raise self._vanished()
        return found

    def _vanished(self) -> S3Unusable:
        return S3Unusable(
            f"The object {self._keys.identity} disappeared immediately after it was written ({self._place})."
        )

    @property
    def _place(self) -> str:
        return self._settings.place

    def _refuse_unmarked(self, has_blobs: bool) -> None:
        if has_blobs:
            raise S3Unusable(
                f"The bucket contains blobs, but its object {self._keys.identity} is missing, so the metadata "
                "store that they belong to is unknown. Restore the object from a backup or an older version, or "
                f"choose another backend.s3_key_prefix. ({self._place})"
            )

    def _misplaced(self, store_id: str) -> str:
        return (
            "The metadata store references files on S3, but the bucket's prefix is new and empty, so they must "
            "be elsewhere. Correct backend.s3_bucket_name, backend.s3_key_prefix or backend.s3_endpoint. If the "
            f"bucket is lost and has been replaced, create an object {self._keys.identity} in it whose content is "
            f"{_encoded(store_id).decode()}; files whose only copy was on S3 are then lost. ({self._place})"
        )

    def _refuse_foreign(self, mark: StoreMark, store_id: str, store_was_empty: bool) -> None:
        if mark.store_id == store_id:
            return
        which = "a new, empty metadata store" if store_was_empty else "another metadata store"
        raise S3Unusable(
            f"The bucket's prefix belongs to the metadata store {mark.store_id}, but the configured one is "
            f"{which}, {store_id}. Restore the metadata store from its backup, or point the configuration at the "
            f"right one. To start over with a new store, choose another backend.s3_key_prefix. ({self._place})"
        )


def _encoded(store_id: str) -> bytes:
    return msgspec.json.encode(StoreMark(store_id=store_id, version=_VERSION))
