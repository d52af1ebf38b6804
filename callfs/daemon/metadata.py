"""
Construction of the configured metadata store and lock service (part of the composition root).

Optional implementations are imported only when they are selected. Raft and each database client take a quarter of a
second to import, which would otherwise slow down every node and command.
"""

import secrets
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from twisted.python.threadpool import ThreadPool

from callfs.config.schema import Config, DlmConfig, MetadataStoreConfig
from callfs.daemon.process import wall_clock
from callfs.encryption.keys import Keyring
from callfs.errors import CannotTakePart
from callfs.locks.instrumented import InstrumentedLocks
from callfs.locks.interfaces import ILockService
from callfs.locks.local import LocalLocks
from callfs.locks.shared import LocalWorkerLocks
from callfs.metadata.instrumented import instrumented_store
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.disk_waits import DiskWaits
from callfs.metadata.sqlite.readers import Lookups
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.block_devices import is_on_hard_disk
from callfs.runtime.disk_space import FreeSpaceGauge
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics
lazy from callfs.daemon.cluster import Membership, StandaloneRaftStore, build_membership, read_only_local_store
lazy from callfs.locks.raft.service import ReplicatedLocks
lazy from callfs.locks.redis.service import RedisLocks
lazy from callfs.metadata.postgres.store import PostgresStore
lazy from callfs.metadata.redis.store import RedisStore
lazy from callfs.redis.access import RedisAccess, UnusableCAFile


def tool_store(config: Config, reactor: Any, pool: ThreadPool, read_only: bool) -> IMetadataStore:
    """
    Build the metadata store for a CLI command, without opening it.

    :param pool: the threads for slow operations.
    :param read_only: whether the command makes no changes, and may therefore run alongside the daemon.
    :raises callfs.metadata.interfaces.StoreUnusable: there is no store to read.
    """
    if not config.raft_metadata:
        return build_store(config, reactor, pool, Metrics(), read_only=read_only)
    if read_only:
        return read_only_local_store(config, reactor, pool)

    def membership() -> Membership:
        return build_membership(
            config,
            reactor,
            pool,
            pool,
            Metrics(),
            now=wall_clock,
            internal_secrets=lambda: [secret.reveal().encode() for secret in config.auth.internal_proxy_secret],
            failed=lambda message: None,
            keys=Keyring(),
            on_damaged_content=lambda blob_ids: None,
        )

    return StandaloneRaftStore(membership)


def build_lookups(config: Config, reactor: Any, pool: ThreadPool, started_seconds: float) -> Lookups | None:
    """Return the means to keep the reactor from waiting for the database's disk, or ``None`` if there is none."""
    if (path := config.metadata_path) is None:
        return None
    return Lookups(ThreadRunner(reactor, pool), DiskWaits(is_on_hard_disk(path), started_seconds))


def build_store(
    config: Config,
    reactor: Any,
    pool: ThreadPool,
    observer: Metrics,
    lookups: Lookups | None = None,
    failpoint: Failpoint = no_failpoint,
    read_only: bool = False,
    opened: Any = None,
    node_id: str | None = None,
) -> IMetadataStore:
    """
    Build the configured metadata store, without opening it. Raft stores are built elsewhere.

    :param pool: the threads for long SQLite queries. PostgreSQL has its own.
    :param read_only: for a command that runs alongside a daemon. The store is neither created nor upgraded.
    :param opened: for a store on a database server, the state that another process of this node found on opening
        it.
    :param node_id: the node's ID, if its daemon opens the store.
    """
    kind = config.metadata_store
    timeout_seconds = config.server.metadata_op_timeout
    if kind.type == "postgres":
        assert kind.dsn is not None
        return PostgresStore(
            kind.dsn.reveal(),
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=timeout_seconds,
            pool_size=kind.pool_size,
            read_only=read_only,
            opened=opened,
            node_id=node_id,
            observer=observer,
            failpoint=failpoint,
        )
    if kind.type == "redis":
        return RedisStore(
            redis_access(kind),
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=timeout_seconds,
            pool_size=kind.pool_size,
            db=kind.redis_db,
            key_prefix=kind.redis_key_prefix,
            read_only=read_only,
            opened=opened or "",
            node_id=node_id,
            observer=observer,
        )
    return SqliteStore(
        kind.sqlite_path,
        reactor=reactor,
        pool=pool,
        lookups=lookups,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=timeout_seconds,
        read_only=read_only,
        observer=observer,
        failpoint=failpoint,
    )


@asynccontextmanager
async def extra_connection(store: Any, metrics: Metrics, reactor: Any) -> AsyncIterator[IMetadataStore]:
    """Provide a PostgreSQL store's temporary connection, with metrics."""
    async with store.extra_connection() as extra:
        yield instrumented_store(extra, metrics.metadata_query, reactor.seconds)


def inline_space_check(
    config: Config, store: IMetadataStore, now_seconds: Callable[[], float]
) -> Callable[[], bool]:
    """Return a function that reports whether the disk or the database has free space for inline content."""
    path = config.metadata_path
    if path is None:
        return lambda: True
    gauge = FreeSpaceGauge(path, config.server.min_free_bytes, now_seconds)
    if isinstance(store, SqliteStore):
        return lambda: gauge.has_space() or store.has_free_pages()
    return gauge.has_space


def redis_access(config: MetadataStoreConfig | DlmConfig) -> RedisAccess:
    """Return the Redis connection settings of a configuration section."""
    return RedisAccess(
        config.redis_addr,
        username=config.redis_username,
        password=None if config.redis_password is None else config.redis_password.reveal(),
        tls=config.redis_tls,
        ca_file=config.redis_ca_file,
    )


@dataclass(frozen=True, kw_only=True)
class Locks:
    """
    The lock service and its startup hook.

    :param raw_service: ``service`` without metrics instrumentation.
    :param start: must be called once the store is open, because a node may have to manage other nodes' locks.
    """

    service: ILockService
    raw_service: ILockService
    start: Callable[[], None]


def build_locks(
    config: Config, reactor: Any, metrics: Metrics, membership: Membership | None, shared: ILockService | None
) -> Locks:
    """
    Build the configured lock service.

    :param membership: the Raft member, if the metadata is stored in Raft.
    :param shared: a proxy for the lock service, if another process of the node owns it.
    """
    dlm = config.dlm
    locks: ILockService
    start = _nothing_to_start
    if shared is not None:
        locks = LocalWorkerLocks(LocalLocks(reactor, wall_clock()), shared) if dlm.type == "local" else shared
    elif dlm.type == "redis":
        try:
            locks = RedisLocks(
                redis_access(dlm),
                reactor=reactor,
                token_bytes=secrets.token_bytes,
                op_timeout_seconds=config.server.metadata_op_timeout,
                key_prefix=config.metadata_store.redis_key_prefix,
                observer=metrics,
            )
        except UnusableCAFile as error:
            raise CannotTakePart(f"dlm.redis_ca_file can't be used: {error}") from error
    elif dlm.type == "raft" and membership is not None:
        locks = replicated = ReplicatedLocks(
            membership.raft,
            membership.locks,
            token_bytes=secrets.token_bytes,
            clock=reactor,
            lost=lambda: metrics.error("locks", "lease_lost"),
        )
        start = replicated.start
    else:
        locks = LocalLocks(reactor, first_fencing=wall_clock())
    instrumented = InstrumentedLocks(locks, metrics.lock_operation, metrics.active_locks, time.monotonic)
    return Locks(service=instrumented, raw_service=locks, start=start)


def _nothing_to_start() -> None:
    """Do nothing: this lock service needs no startup."""
