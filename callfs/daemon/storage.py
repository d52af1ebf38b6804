"""Construction of a node's storage backends and peer clients (part of the composition root)."""

import os
import random
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from twisted.python.threadpool import ThreadPool

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.encrypted.partial_uploads import EncryptedPartialUploadStore
from callfs.backends.instrumented import instrumented_backend
from callfs.backends.interfaces import IBlobBackend, IPartialUploadStore, IScratchSpace
from callfs.backends.localfs.backend import LocalBackend
from callfs.backends.localfs.disk import NO_RECLAIMER, FreeSpace, Reclaimer
from callfs.backends.localfs.disk_watch import DiskWatch
from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import DataDirectory, RootUnusable
from callfs.backends.localfs.scratch import ScratchSpace
from callfs.backends.peer.client import PeerClient
from callfs.backends.peer.metrics import PeerMetrics
from callfs.backends.peer.registry import Peers
from callfs.backends.peer.requests import PeerContext
from callfs.backends.peer.suspicion import SuspicionTable
from callfs.backends.peer.tls import VerifiedPeers, policy_for
from callfs.backends.s3.part_memory import PartMemory
from callfs.backends.s3.startup_gate import StartupGate
from callfs.config.schema import Config
from callfs.daemon.process import node_budget
from callfs.encryption.keys import Keyring
from callfs.jobs.purge.space_requests import Resource, SpaceRequests
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.threads import JobRunner, ThreadRunner
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics
lazy from callfs.backends.s3.backend import S3Backend
lazy from callfs.backends.s3.settings import S3Settings


@dataclass
class DiskPresence:
    """
    The check that the data directory is still there. An unmounted disk would otherwise look empty.

    :param expected: the identity that the directory had when the node registered.
    """

    root: DataDirectory
    jobs: ThreadRunner
    expected: Identity | None = None

    @returns_deferred
    async def check(self) -> bool:
        """Return whether the directory has an identity, and the expected one if that is known."""
        try:
            found = await self.jobs.run(self.root.identity)
        except RootUnusable:
            return False
        return found is not None and (self.expected is None or found.is_same_directory(self.expected))


@dataclass(frozen=True, kw_only=True)
class LocalDisk:
    """
    The components of a node's local disk backend.

    :param root: the data directory. It is locked and verified before any blob is accessed.
    :param growing: the storage for the content of resumable uploads.
    :param raw_backend: ``blobs`` without encryption and metrics instrumentation. It must not write content, and
        only :class:`callfs.fs.cached_reads.CachedReads` reads through it.
    :param watch: monitors whether the disk accepts uploads.
    """

    root: DataDirectory
    raw_backend: LocalBackend
    blobs: IBlobBackend
    growing: IPartialUploadStore
    watch: DiskWatch
    presence: DiskPresence


type _S3Backend = S3Backend
"""A dataclass evaluates the types of its fields, which would trigger the lazy import."""


@dataclass(frozen=True, kw_only=True)
class SharedBucket:
    """
    The components of a node's S3 backend.

    :param bucket: the backend. Its ownership is verified before any blob is accessed, and only through ``blobs``.
    :param gate: blocks access to the blobs until that verification opens it.
    """

    bucket: _S3Backend
    gate: StartupGate
    blobs: IBlobBackend

    @property
    def is_usable(self) -> bool:
        """Whether the bucket is verified, and has not failed its latest readiness check."""
        return self.gate.is_open and not self.bucket.has_failed_check


@dataclass(frozen=True, kw_only=True)
class PeerClients:
    """The clients for other nodes."""

    peers: Peers
    client: PeerClient

    def configure_tls(self, config: Config) -> None:
        """
        Apply the configuration's policy for verifying peer certificates.

        :raises callfs.backends.peer.tls.UnusableCertificates: ``backend.internal_proxy_ca_file`` is unusable.
        """
        backend = config.backend
        self.client.replace_policy(
            policy_for(backend.internal_proxy_skip_tls_verify, backend.internal_proxy_ca_file)
        )


def build_local_disk(
    config: Config,
    reactor: Any,
    pool: ThreadPool,
    queries: ThreadPool,
    metrics: Metrics,
    now: Callable[[], int],
    failpoint: Failpoint,
    keys: Keyring,
    reclaimer: Reclaimer,
    started_seconds: float,
) -> LocalDisk | None:
    """
    Build the local disk backend, or return ``None`` if ``backend.localfs_root_path`` is empty.

    :param queries: threads that stay available while every thread of ``pool`` is waiting for the disk.
    :param started_seconds: when the node started, which tells its runs apart.
    """
    path = config.backend.localfs_root_path
    if path is None:
        return None
    blobs = LocalBackend(
        path,
        reactor=reactor,
        pool=pool,
        now=now,
        min_free_bytes=config.server.min_free_bytes,
        reclaimer=reclaimer,
        failpoint=failpoint,
        keys=keys,
        run=f"{started_seconds:.9f}",
    )
    encrypted = encrypted_backend(blobs, keys, ThreadRunner(reactor, pool))
    root = DataDirectory(path, secrets.token_bytes)
    return LocalDisk(
        root=root,
        presence=DiskPresence(root, ThreadRunner(reactor, queries)),
        raw_backend=blobs,
        blobs=instrumented_backend(encrypted, metrics.backend_operation, time.monotonic),
        growing=EncryptedPartialUploadStore(blobs.partial_uploads, keys, ThreadRunner(reactor, pool)),
        watch=DiskWatch(
            blobs.space,
            jobs=ThreadRunner(reactor, queries),
            clock=reactor,
            metrics=metrics,
            store_file=_reserve_file(config),
        ),
    )


def build_scratch_space(
    config: Config, disk: LocalDisk | None, requests: SpaceRequests, jobs: JobRunner
) -> IScratchSpace:
    """Build the scratch space in the data directory, or in the temporary directory if the node has no disk."""
    if disk is not None:
        return ScratchSpace(disk.raw_backend.space, jobs)
    reclaimer = NO_RECLAIMER
    if config.backend.s3_cache_path is not None:  # nothing else on that disk gives way
        reclaimer = replace(reclaimer, attempts=partial(requests.attempts, Resource.DISK))
    return ScratchSpace(FreeSpace(scratch_directory(), config.server.min_free_bytes, reclaimer), jobs)


def scratch_directory() -> str:
    """Return the directory for the scratch files of a node without a disk."""
    return os.environ.get("TMPDIR") or "/var/tmp"  # noqa: S108 # nosec B108


def build_command_disk(
    root: Path, reactor: Any, pool: ThreadPool, now: Callable[[], int], keys: Keyring
) -> IBlobBackend:
    """Build the blobs of a data directory for a command, which neither reserves space nor records metrics."""
    blobs = LocalBackend(
        root, reactor=reactor, pool=pool, now=now, min_free_bytes=0, reclaimer=NO_RECLAIMER, keys=keys
    )
    return encrypted_backend(blobs, keys, ThreadRunner(reactor, pool))


def build_shared_bucket(
    config: Config,
    reactor: Any,
    pool: ThreadPool,
    metrics: Metrics,
    now: Callable[[], int],
    on_recovered: Callable[[], None] = lambda: None,
    *,
    keys: Keyring,
    part_memory: PartMemory | None = None,
) -> SharedBucket | None:
    """
    Build the S3 backend, or return ``None`` if ``backend.s3_bucket_name`` is not set.

    :param on_recovered: called when S3 responds again after an outage, provided the bucket has been verified.
    :param keys: the encryption keys. A blob whose key is missing can be listed but not read.
    :param part_memory: a node's memory for parts. A command, which has no other transfers, gets a quarter of the
        whole budget instead.
    """
    if config.backend.s3_bucket_name is None:
        return None
    if part_memory is None:
        limit_bytes = node_budget(config).total_bytes // 4
        part_memory = PartMemory(reactor, limit_bytes, limit_bytes)

    def recovered() -> None:
        # The first response is to the ownership check. Nothing else can use the bucket at that point.
        if gate.is_open:
            on_recovered()

    bucket = S3Backend(
        S3Settings.from_config(config.backend, config.server.file_op_timeout, is_trial=config.server.trial),
        reactor=reactor,
        pool=pool,
        now=now,
        clock=reactor,
        random=random.SystemRandom().random,
        on_recovered=recovered,
        keyring=keys,
        part_memory=part_memory,
    )
    gate = StartupGate(bucket)
    encrypted = encrypted_backend(gate.blobs, keys, ThreadRunner(reactor, pool))
    blobs = instrumented_backend(encrypted, metrics.backend_operation, time.monotonic)
    return SharedBucket(bucket=bucket, gate=gate, blobs=blobs)


def build_peer_clients(
    config: Config,
    reactor: Any,
    pool: ThreadPool,
    metrics: Metrics,
    store: IMetadataStore,
    memory: TransferMemory,
    suspected: SuspicionTable | None = None,
) -> PeerClients:
    """
    Build the clients for other nodes.

    Certificates are verified against the system CAs until :meth:`PeerClients.configure_tls` is called.

    :param suspected: the suspected nodes, if other processes share them.
    """
    client = PeerClient(
        reactor,
        secrets=config.auth.internal_proxy_secret,
        buffer_bytes=lambda: memory.buffer_bytes,
        policy=VerifiedPeers(),
        connect_seconds=config.server.file_op_timeout,
        is_closed=config.server.trial,  # the registered nodes are the original's, and accept this one's secret
    )
    context = PeerContext(
        client=client,
        clock=reactor,
        random=random.SystemRandom().random,
        metrics=PeerMetrics(metrics.registry),
        timeout_seconds=config.server.file_op_timeout,
    )
    peers = Peers(
        context,
        instance_id=config.instance_discovery.instance_id,
        endpoint=config.advertise_url,
        configured=config.instance_discovery.peer_endpoints,
        registered=store.instances,
        suspected=suspected,
        jobs=ThreadRunner(reactor, pool),
    )
    return PeerClients(peers=peers, client=client)


def _reserve_file(config: Config) -> Path | None:
    """Return the space reserve of a local metadata store. Unlike the database, it can be opened at any time."""
    if (path := config.metadata_path) is None:
        return None
    return path / "reserve" if config.raft_metadata else Path(f"{os.path.realpath(path)}-reserve")
