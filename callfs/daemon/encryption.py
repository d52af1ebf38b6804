"""The encryption keys of a running node. Only the main process reads the key file, and workers ask it for keys."""

import shutil
from collections.abc import Awaitable, Callable

import msgspec
from twisted.logger import Logger

from callfs.config.schema import Config
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.space import disk_low_bytes
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Fingerprints, Key, conflicting
from callfs.errors import KeysUnusable, PeerUnavailable, StartupError
from callfs.metadata.storage.encryption import encryption_of
from callfs.runtime.deferreds import Mutex, returns_deferred
from callfs.runtime.threads import JobRunner
from callfs.storage.cluster_state import read_root
from callfs.storage.context import StorageContext

_decode_keys = msgspec.msgpack.Decoder(dict[int, bytes]).decode
_log = Logger()


class NodeKeys:
    """
    The implementation of :class:`callfs.web.internal.encryption.Node`.

    A key becomes usable only after the store has recorded it and the data directory has been marked with it.

    :param jobs: threads that stay available while the disk is busy.
    :param on_key_change: awaited whenever ``callfs encryption`` may have changed the key for new content.
    """

    def __init__(
        self,
        config: Config,
        context: StorageContext,
        disk: LocalDisk | None,
        bucket: SharedBucket | None,
        jobs: JobRunner,
        processes: ProcessModel,
        on_key_change: Callable[[], Awaitable[object]],
    ) -> None:
        self.keys = context.keys
        self._on_key_change = on_key_change
        self._server = config.server
        self._context = context
        self._disk = disk
        self._bucket = bucket
        self._jobs = jobs
        self._lock = Mutex()
        self._last_problem = ""
        self._fetch = processes.procedure("encryption_keys", lambda _: self._confirmed_keys())
        self.keys.refresh = self._refresh

    def load_at_startup(self) -> None:
        """Read the key file and compare it with the data directory, before anything else is opened. This blocks."""
        self.keys.loaded = load_keyring(self.keys.path).loaded
        if self._disk is not None and (identity := self._disk.root.identity()) is not None:
            self.keys.check(identity.fingerprints, f"the data directory {self._disk.root.path}")

    def check_reload(self, config: Config) -> None:
        """Raise :class:`KeysUnusable` if a configuration names another key file that lacks a key. This blocks."""
        if config.encryption.key_file != self.keys.path:
            load_keyring(config.encryption.key_file).check(self._confirmed_fingerprints())

    async def load(self) -> Fingerprints:
        """Read the key file again, and return its fingerprints. A file that lacks a key in use changes nothing."""
        found = await self._jobs.run(load_keyring, self.keys.path)
        found.check(self._confirmed_fingerprints())
        self.keys.loaded = found.loaded
        return found.fingerprints

    def _confirmed_fingerprints(self) -> Fingerprints:
        return {number: key.fingerprint for number, key in self.keys.confirmed.items()}

    @returns_deferred
    async def confirm(self) -> Fingerprints:
        """
        Make all keys usable that the store has recorded, and return their fingerprints.

        :raises KeysUnusable: one of them is missing or wrong.
        """
        recorded = encryption_of(await read_root(self._context)).fingerprints
        async with self._lock:
            if not recorded.items() <= self._confirmed_fingerprints().items():
                if not recorded.items() <= self.keys.fingerprints.items():
                    await self.load()
                self.keys.check(recorded)
                await self._mark_disk(recorded)
                self.keys.confirm(recorded)
        return recorded

    async def mark(self, candidate: Fingerprints) -> None:
        """
        Mark the data directory and the bucket as encrypted, and record the store's fingerprints in both.

        :param candidate: a key that is about to be enabled. It must not conflict with any key that they have had.
        """
        recorded = await self.confirm()
        if not recorded and not candidate:
            return
        self.keys.check(candidate)
        async with self._lock:
            await self._mark_disk(recorded, candidate)
        if self._bucket is not None:
            if not self._bucket.gate.is_open:
                raise PeerUnavailable("S3 has not responded since this node started")
            await self._bucket.bucket.mark_encrypted(recorded, candidate)
        await self.notify()

    @returns_deferred
    async def notify(self) -> None:
        """Call ``on_key_change``. Do so at startup too: the key may have changed while the node was down."""
        await self._on_key_change()

    async def _mark_disk(self, recorded: Fingerprints, candidate: Fingerprints | None = None) -> None:
        if (disk := self._disk) is None:
            return
        identity = await self._jobs.run(disk.root.identity)
        if identity is None or identity.store_id != self._context.metadata.store_id:
            raise KeysUnusable("the data directory is missing; check that its disk is mounted")
        if number := conflicting({**recorded, **(candidate or {})}, identity.fingerprints):
            raise KeysUnusable(f"the data directory has content under a different key {number}; use its key file")
        await self._jobs.run(disk.root.mark_encrypted, recorded)

    async def spare_bytes(self) -> int | None:
        """Return how much the disk can take before its history is purged, or ``None`` without a disk."""
        if self._disk is None:
            return None
        usage = await self._jobs.run(shutil.disk_usage, self._disk.root.path)
        cached, _ = await self._disk.raw_backend.space.reclaimer.reclaimable_bytes()
        return usage.free + cached - max(disk_low_bytes(self._server, usage.total), self._server.min_free_bytes)

    async def _refresh(self) -> None:
        self.keys.adopt(Key(*each) for each in _decode_keys(await self._fetch(b"")).items())

    @returns_deferred
    async def _confirmed_keys(self) -> bytes:
        """Confirm the keys in the main process, and return those that are usable."""
        try:
            await self.confirm()
        except StartupError as error:
            if str(error) != self._last_problem:
                self._last_problem = str(error)
                _log.critical("{reason}", event="encryption_key_unavailable", reason=str(error))
        return msgspec.msgpack.encode({number: key.secret for number, key in self.keys.confirmed.items()})
