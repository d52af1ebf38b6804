"""
Reserves the name of a file that is opened exclusively, until the file is published.

Programs use such a file as a lock, so only one open may succeed on all nodes. An empty placeholder would outlast an
interrupted upload. The open instead takes a record by compare-and-set, and only then checks that the file is
missing. Its holder publishes the file before it releases the record, so a rival always meets one of the two.
"""

import hashlib
from contextlib import suppress

import msgspec
from twisted.internet.interfaces import IDelayedCall

from callfs import paths
from callfs.errors import CallFSError, Conflict, FileAlreadyExists
from callfs.fs.context import FileContext
from callfs.fs.leftovers import Endings
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import SetRecord
from callfs.metadata.short_lived import RESERVED_NAMES, ReservedName
from callfs.runtime.deferreds import Mutex
from callfs.storage.context import microseconds

LIFETIME_SECONDS = 60.0
"""How long a name stays reserved without a renewal, as after a crash."""
RENEWAL_SECONDS = 20.0


class NameReservation:
    """One open's reservation. After :meth:`acquire` has succeeded, the caller must call :meth:`release`."""

    def __init__(self, context: FileContext, key_id: str | None, path: str, parent_id: str) -> None:
        self._context = context
        self._key_id = key_id
        self._path = path
        self._name = f"{parent_id}/{hashlib.sha256(paths.name(path).encode()).hexdigest()[:32]}"
        self._token = context.token_bytes(8)
        self._renewed_at = 0
        self._timer: IDelayedCall | None = None
        self._mutex = Mutex()

    async def acquire(self) -> None:
        """Reserve the name, or raise :class:`FileAlreadyExists` if it is reserved or in use."""
        context = self._context
        taken = FileAlreadyExists(f"{self._path} is being created by another client")
        stored = await RESERVED_NAMES.read(context.metadata, self._name)
        if stored is not None and await self._is_held(stored.value):
            raise taken
        try:
            await self._write(None if stored is None else stored.data)
            if await context.metadata.get(self._path) is not None:
                raise taken
        except CallFSError as error:
            await self.release()
            if isinstance(error, Conflict):
                raise taken from None
            raise
        self._timer = context.clock.callLater(RENEWAL_SECONDS, self._on_timer)

    async def confirm(self) -> None:
        """Raise :class:`Conflict` if another client has taken the name, because an outage prevented renewals."""
        if self._is_within(RENEWAL_SECONDS, self._renewed_at):
            return
        if not await self._renew():
            raise Conflict(f"another client has created {self._path} while it was open; open it again")

    async def release(self) -> None:
        """Free the name. If that fails, the reservation expires."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        with suppress(CallFSError):
            async with self._mutex:
                if (own := await self._read_own()) is not None:
                    await self._apply(own, None)

    def _is_within(self, seconds: float, at: int) -> bool:
        return abs(self._context.now() - at) < microseconds(seconds)  # a wrong clock must not reserve it for years

    async def _is_held(self, other: ReservedName) -> bool:
        return self._is_within(LIFETIME_SECONDS, other.at) and not await Endings(self._context).has_ended(
            other.key_id
        )

    def _on_timer(self) -> None:
        self._timer = self._context.clock.callLater(RENEWAL_SECONDS, self._on_timer)
        if not self._mutex.locked:
            self._context.background.run(self._renew()).addErrback(lambda failure: failure.trap(CallFSError))

    async def _renew(self) -> bool:
        async with self._mutex:
            own = await self._read_own()
            # Before its expiry, a record can be missing only because the store has lost it in a failover.
            if own is None and (self._timer is None or not self._is_within(LIFETIME_SECONDS, self._renewed_at)):
                return False
            try:
                await self._write(own)
            except Conflict:
                return False
            return True

    async def _read_own(self) -> bytes | None:
        """Return the record if it is this open's. A write that seemed to fail may have changed it."""
        stored = await RESERVED_NAMES.read(self._context.metadata, self._name)
        return stored.data if stored is not None and stored.value.token == self._token else None

    async def _write(self, old: bytes | None) -> None:
        at = self._context.now()
        await self._apply(old, msgspec.msgpack.encode(ReservedName(at, self._token, self._key_id)))
        self._renewed_at = at

    async def _apply(self, old: bytes | None, new: bytes | None) -> None:
        context, key = self._context, RESERVED_NAMES.prefix + self._name
        await context.metadata.apply(WriteRecords(at=context.now(), lock=key, writes=(SetRecord(key, old, new),)))
