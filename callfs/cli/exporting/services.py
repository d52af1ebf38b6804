"""Blocking access to a node's metadata store, bucket and peers. The reactor runs in a background thread."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import click
from twisted.internet.threads import blockingCallFromThread
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import BlobArchived, BlobMissing, IBlobBackend, IBlobReader, IPeers
from callfs.backends.peer.tls import UnusableCertificates
from callfs.cli.store_job import describe_local_copy
from callfs.config.schema import Config
from callfs.daemon.metadata import tool_store
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_peer_clients, build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, PeerUnavailable, StartupError
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobRef, LocalPlacement, Placement
from callfs.offline.content import ReadAt
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.fair_queue import Queues
from callfs.runtime.threads import ResilientThreadPool
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics

_THREADS = 4
_MAX_FAILURES = 8
_PAUSE_SECONDS = 60
"""How long a location is skipped after consecutive failures, so that an outage does not delay every file."""


class Services:
    """
    The clients of a configuration. The methods raise ``OSError``, and several threads may call them.

    :ivar archived: the storage class of each blob that could not be opened because it is archived, by ID.
    """

    def __init__(self, config: Config, reactor: Any, pool: ThreadPool, stack: ExitStack, keys: Keyring) -> None:
        self.archived: dict[str, str] = {}
        self._config = config
        self._reactor = reactor
        self._pool = pool
        self._stack = stack
        self._own = LocalPlacement(config.instance_discovery.instance_id)
        self._peers: IPeers | None = None
        self._bucket: IBlobBackend | None = None
        self._failures = Counter[Placement]()
        self._paused_until: dict[Placement, float] = {}
        bucket = self.call(lambda: build_shared_bucket(config, reactor, pool, Metrics(), wall_clock, keys=keys))
        if bucket is not None:
            self.call(bucket.gate.open_gate)  # the bucket is only read, and everything that is read is verified
            self._bucket = bucket.blobs
            stack.callback(self.call, bucket.blobs.close)

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function on the reactor thread, and wait for its result."""
        try:
            return blockingCallFromThread(self._reactor, function, *arguments)
        except BlobMissing:
            raise FileNotFoundError from None
        except (CallFSError, StartupError, UnusableCertificates) as error:
            raise OSError(str(error)) from error

    def open_store(self, expected_id: str | None) -> IMetadataStore:
        """Open the metadata store for reading. From then on, the nodes that it lists are asked for their blobs."""
        config = self._config
        store: IMetadataStore = self.call(tool_store, config, self._reactor, self._pool, True)
        self._stack.callback(self.call, store.close)
        if config.raft_metadata:
            click.echo(self.call(describe_local_copy, config.raft.data_dir, config.raft_node_id), err=True)
        self.call(partial(store.open, expected_id=expected_id))
        memory = TransferMemory(Queues(self._reactor))
        clients = self.call(build_peer_clients, config, self._reactor, self._pool, Metrics(), store, memory)
        self._stack.callback(self.call, clients.peers.close)
        self.call(clients.configure_tls, config)
        self._peers = clients.peers
        return store

    def reaches(self, placement: Placement) -> bool:
        """Return whether there is a client for a location."""
        if isinstance(placement, LocalPlacement):
            return self._peers is not None and placement != self._own
        return self._bucket is not None

    @contextmanager
    def open_blob(self, blob: BlobRef) -> Iterator[ReadAt]:
        """Open a copy or shard in a location that this object :meth:`reaches`."""
        reader = self.call(self._open, blob)
        try:
            yield partial(self.call, reader.read)
        finally:
            self.call(reader.close)

    @returns_deferred
    async def _open(self, blob: BlobRef) -> IBlobReader:
        placement = blob.placement
        if time.monotonic() < self._paused_until.get(placement, 0):
            raise PeerUnavailable("it failed repeatedly and is skipped")
        try:
            backend = self._bucket
            if isinstance(placement, LocalPlacement) and self._peers is not None:
                backend = await self._peers.blobs(placement.instance_id)
            assert backend is not None
            reader = await backend.open(blob.id)
        except BlobArchived as error:  # the bucket works, and its other objects must not be skipped
            self.archived[blob.id] = error.storage_class
            raise
        except PeerUnavailable:
            self._failures[placement] += 1
            if self._failures[placement] >= _MAX_FAILURES:
                self._paused_until[placement] = time.monotonic() + _PAUSE_SECONDS
            raise
        self._failures[placement] = 0
        return reader


@contextmanager
def running_services(config: Config, keys: Keyring) -> Iterator[Services]:
    """Run the reactor for the duration of a block. A process can do this only once."""
    from twisted.internet import reactor as installed

    reactor: Any = installed
    thread = threading.Thread(target=reactor.run, args=(False,), name="callfs-reactor", daemon=True)
    pool = ResilientThreadPool(_THREADS, "callfs-services")
    with ExitStack() as stack:
        thread.start()
        stack.callback(thread.join)
        stack.callback(reactor.callFromThread, reactor.stop)
        pool.start()
        stack.callback(pool.stop)
        yield Services(config, reactor, pool, stack, keys)
