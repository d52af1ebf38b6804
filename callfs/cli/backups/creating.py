"""Creates the backup of a node or cluster, makes room for it if necessary, and records the result."""

import secrets
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import click
from twisted.internet.defer import succeed
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.localfs.backup_hold import BackupInProgress, hold_deleted_blobs
from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.peer.tls import UnusableCertificates
from callfs.cli.backups.divergence import Diverged, read_copy, review_directory
from callfs.cli.backups.omissions import omission_error
from callfs.cli.backups.order import Order
from callfs.cli.backups.planning import complete, read_earlier, smaller_orders, stand_in
from callfs.cli.backups.pruning import advise_after_pruning, planned_line, prune, rotate
from callfs.cli.backups.recording import BackupFailed, record_exception, record_in_store, record_success
from callfs.cli.backups.report import report_cluster, report_node
from callfs.cli.connect import connect
from callfs.cli.exporting.services import Services
from callfs.cli.json_report import record
from callfs.cli.output import count_text
from callfs.cli.store_job import format_error
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_command_disk, build_peer_clients, build_shared_bucket
from callfs.errors import CallFSError, ServiceUnavailable
from callfs.jobs.backup_lease import RENEW_SECONDS
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.jobs.health.bucket_hold import BucketHolds
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.backup import space
from callfs.offline.backup.cluster import ClusterBackup, LeaseRefused
from callfs.offline.backup.node import BackupBuilder
from callfs.offline.backup.unfinished import NoRoom
from callfs.offline.continuity import Copy
from callfs.offline.generation import (
    CLUSTER,
    UNFINISHED,
    NoBackup,
)
from callfs.offline.keys import confirm_directory
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_secrets import omitted_secrets_note
from callfs.runtime.fair_queue import Queues
from callfs.runtime.file_status import exists, matching
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import ThreadRunner
from callfs.runtime.transfer_memory import TransferMemory
from callfs.storage.context import QuotaSettings, StorageContext, disk_is_present, never_rewound
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.storage.settings import EngineSettings
from callfs.storage.upload_slots import LocalSlots
from callfs.telemetry.metrics import Metrics

_ReadCopy = Callable[[], Awaitable[Copy]]


@dataclass(frozen=True)
class _Created:
    """
    A new backup.

    :param order: the order that it has carried out, which may be smaller than the one that was given.
    :param lost: the paths of the files whose content is missing or damaged.
    :param needed: the estimated size of a larger backup that did not fit, or 0.
    :param lease_error: why garbage collection could not be paused, if that prevented a backup of the cluster.
    """

    order: Order
    generation: Path
    builder: BackupBuilder | ClusterBackup
    lost: set[str]
    needed: int = 0
    lease_error: str = ""


class _Attempts:
    """The attempts of one run, which makes the most complete backup that is possible."""

    def __init__(self, config: Config, store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        self.removed = 0
        self._measured_bytes = 0
        self._config = config
        self._store = store
        self._reactor = reactor
        self._pool = pool
        self._jobs = ThreadRunner(reactor, pool)

    async def create(self, order: Order) -> _Created:
        """Create a backup. Without the daemon, the backup of this node stands in for that of the cluster."""
        try:
            return await self._largest(order)
        except LeaseRefused as error:
            if order.all_nodes:
                raise
            lease_error = error.reason
        return replace(await self._largest(stand_in(order, self._config)), lease_error=lease_error)

    async def _largest(self, order: Order) -> _Created:
        """Create a backup, or else the largest part of it for which its disk has room."""
        if (created := await self._making_room(order)) is not None:
            return created
        directory, root = order.directory.absolute(), self._config.backend.localfs_root_path
        needed = self._measured_bytes or await self._jobs.run(
            space.failed_bytes, directory, order.instance_id, root
        )
        for smaller in smaller_orders(order, self._config):
            if (created := await self._making_room(smaller)) is not None:
                return replace(created, needed=needed)
        advice = await self._jobs.run(advise_after_pruning, self._config, order, needed)
        raise BackupFailed(
            f"disk_full:{advice.kind}",
            f"the backup disk of {directory} is full ({space.describe(directory)}), so nothing was backed up",
            advice.text,
        )

    async def _making_room(self, order: Order) -> _Created | None:
        """
        Create a backup. If its disk is full, first remove the backups that the rules no longer select.

        :return: the backup, or ``None`` if it does not fit.
        """
        config, store, directory = self._config, self._store, order.directory.absolute()
        copy_now = partial(read_copy, store, self._reactor, config, order.directory, order.instance_id)
        back_up = _back_up_cluster if order.instance_id == CLUSTER else _back_up_node
        has_leftovers = exists(directory / UNFINISHED) or any(matching(directory, "*.going"))
        while True:
            try:
                return await back_up(store, self._reactor, self._pool, config, order, copy_now)
            except OSError as error:
                if not space.is_full_error(error, directory):
                    raise
                # The tenth covers the metadata, and the rounding of the size in the advice.
                self._measured_bytes = error.needed_bytes * 11 // 10 if isinstance(error, NoRoom) else 0
            try:
                own = await self._jobs.run(planned_line, order, await copy_now(), store.store_id)
                count = await self._jobs.run(prune, config, order, own)
            except BackupInProgress as error:
                raise CommandFailed(str(error)) from error
            if not (count or has_leftovers):
                return None
            self.removed, has_leftovers = self.removed + count, False


async def create_backup(
    config: Config, order: Order, store: IMetadataStore, reactor: Any, pool: ThreadPool
) -> None:
    """Create a backup, remove old ones, and send it off-site."""
    jobs, attempts = ThreadRunner(reactor, pool), _Attempts(config, store, reactor, pool)
    holds, started_at = BucketHolds(config, store, jobs, wall_clock), wall_clock()
    has_bucket, hold_error = config.backend.s3_bucket_name is not None, None
    try:
        confirm_directory(order.keys, config.backend.localfs_root_path)
        identity = None if order.all_nodes else _identity(config)
        await store.open(expected_id=None if identity is None else identity.store_id)
        node = config.instance_discovery.instance_id
        earlier = await jobs.run(read_earlier, order.directory, node, store.store_id)
        order = complete(order, config, await store.instances(), earlier)
        if has_bucket:
            hold_error = await _error_of(holds.add(started_at))
        created = await attempts.create(order)
        order, builder, removed = created.order, created.builder, attempts.removed
        is_cluster = order.instance_id == CLUSTER
        record(lost=sorted(created.lost), diverged=False)
        diverged = await jobs.run(review_directory, config, created.generation)
        needs_bucket = bool(builder.inventory.in_s3) and not builder.includes_s3
        if not created.lost:
            last = record_success(config, created.generation, created.builder.inventory)
            await record_in_store(config, store, order.directory, last)
            if has_bucket:
                await _error_of(holds.complete(started_at, needs_bucket))  # otherwise the holds expire
        if not (is_cluster and created.lost):
            removed += await jobs.run(rotate, config, order, created.generation)
        record(removed_backups=removed)
        omission = await jobs.run(omission_error, config, order, builder, created.needed, created.lease_error)
    except Exception as error:
        record_exception(config, order.directory, error)
        await record_in_store(config, store, order.directory, error)
        raise
    shortfall = _shortfall(created, is_cluster, removed, hold_error if needs_bucket else None)
    failure = shortfall or omission
    if shortfall is not None and omission is not None:
        click.echo(f"Warning: {omission}.", err=True)
    if failure is not None:
        record_exception(config, order.directory, failure)
        await record_in_store(config, store, order.directory, failure)
    elif order.omits_secrets:
        click.echo(omitted_secrets_note(config))
    if diverged is not None:
        await record_in_store(config, store, order.directory, diverged)
    problems = [each for each in (failure, diverged) if each is not None]
    if order.offsite is not None:
        assert created.builder.copy is not None
        send = partial(
            order.offsite.run,
            copy=created.builder.copy,
            keep=order.keep,
            has_own_rules=order.has_own_rules,
            is_complete=shortfall is None,
            has_gap=builder.inventory.has_gap(counts_s3=not (builder.includes_s3 or builder.excludes_s3)),
        )
        try:
            await jobs.run(send, created.generation)
        except CommandFailed as error:
            await record_in_store(config, store, order.directory, error)
            if isinstance(error, Diverged):  # its advice also covers the directory
                raise CommandFailed(f"{failure}. Also, {error}" if failure else str(error)) from None
            but = f", but {'. Also, '.join(map(str, problems))}" if problems else ""
            raise CommandFailed(f"{error}. The local backup was made{but}") from None
    if problems:
        raise problems[0] if len(problems) == 1 else CommandFailed(". Also, ".join(map(str, problems)))


async def _error_of(step: Awaitable[None]) -> Exception | None:
    """Run a step whose failure must not prevent the backup."""
    try:
        await step
    except (OSError, CallFSError) as error:
        return error
    return None


def _shortfall(
    created: _Created, is_cluster: bool, removed: int, hold_error: Exception | None
) -> CommandFailed | None:
    """Return the error for a backup that lacks something."""
    if created.lost:
        classes = [each for path, each in created.builder.archived.items() if path in created.lost]
        if len(classes) == len(created.lost):
            return _archived(classes)
        return _incomplete(len(created.lost), is_cluster, removed)
    if (cause := created.builder.settings_error) is not None:
        return CommandFailed(f"the files were backed up, but not the settings: {format_error(cause)}")
    if hold_error is not None:
        return CommandFailed(
            "the backup was made, but the objects that it needs in the bucket could not be protected from garbage "
            f"collection: {format_error(hold_error)}. Fix that, or add --include-s3"
        )
    return None


def _archived(classes: list[str]) -> BackupFailed:
    reason = (
        f"the content of {count_text(len(classes), 'file')} is archived in the S3 storage class "
        f"{' or '.join(sorted(set(classes)))}. Everything else was backed up"
    )
    return BackupFailed("archived", reason, "restore those objects in the bucket, and run the backup again")


def _incomplete(count: int, is_cluster: bool, removed: int) -> BackupFailed:
    state, next_step = "missing or damaged", "run callfs repair --deep"
    if is_cluster:
        state, next_step = "not in the backup", f"start any nodes that are down, or else {next_step}"
    reason = f"the content of {count_text(count, 'file')} is {state}. Everything else was backed up"
    if is_cluster and not removed:
        reason += ", and no older backup was removed"
    return BackupFailed("cluster_incomplete" if is_cluster else "incomplete", reason, next_step)


def _identity(config: Config) -> Identity | None:
    if (root := config.backend.localfs_root_path) is None:
        return None
    if (identity := DataDirectory(root, secrets.token_bytes).identity()) is None:
        raise CommandFailed(
            f"{root} is not an initialized data directory; check that its disk is mounted. Nothing was backed up"
        )
    return identity


async def _back_up_node(
    store: IMetadataStore, reactor: Any, pool: ThreadPool, config: Config, order: Order, copy_now: _ReadCopy
) -> _Created:
    async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
        return await deferToThreadPool(reactor, pool, function, *arguments)

    at = wall_clock()
    root = config.backend.localfs_root_path
    identity = _identity(config)
    builder = BackupBuilder(order.directory, root, order.instance_id)
    order.configure(builder, copy_now)
    await builder.confirm_keys(store, order.keys)

    def collect_from_bucket() -> None:
        with ExitStack() as stack:
            builder.collect_from_bucket(services := Services(config, reactor, pool, stack, order.keys))
        for path, content in builder.lost:
            for piece in content.stored_blobs():
                if piece.id in services.archived:
                    builder.archived[path] = services.archived[piece.id]

    try:
        await in_thread(builder.prefetch)
        with nullcontext() if root is None else hold_deleted_blobs(root) as held:
            await builder.export(store, wall_clock())
            if held is not None:
                await in_thread(builder.retain, held)
        if order.saves_s3:
            await in_thread(collect_from_bucket)
        # Verification can take hours, during which the node must be able to free space.
        await in_thread(builder.collect)
        await builder.check_encryption(store)
        generation = await in_thread(builder.finish, store.store_id, identity, at)
    except BackupInProgress as error:
        raise CommandFailed(str(error)) from error
    except NoBackup as error:
        raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
    finally:
        builder.close()
    report_node(builder, generation)
    lost = {each.path for each in builder.lost}.union(builder.inventory.damaged)
    return _Created(order, generation, builder, lost)


async def _back_up_cluster(
    store: IMetadataStore, reactor: Any, pool: ThreadPool, config: Config, order: Order, copy_now: _ReadCopy
) -> _Created:
    jobs, metrics, root = ThreadRunner(reactor, pool), Metrics(), config.backend.localfs_root_path

    async def set_lease(name: str, is_held: bool) -> None:
        # Only the daemon can write to a Raft store while it runs.
        body = {"name": name, "held": is_held, "at": wall_clock()}
        try:
            await jobs.run(connect(config, timeout_seconds=RENEW_SECONDS).post, "/v1/internal/backup-lease", body)
        except DaemonFailure as failure:
            raise ServiceUnavailable(str(failure).removesuffix(".")) from None

    backends: dict[str, IBlobBackend] = {}
    if root is not None:
        backends[LOCAL_BACKEND] = build_command_disk(root, reactor, pool, wall_clock, order.keys)
    if (bucket := build_shared_bucket(config, reactor, pool, metrics, wall_clock, keys=order.keys)) is not None:
        bucket.gate.open_gate()  # the bucket is only read, and everything that is read is verified
        backends[S3_BACKEND] = bucket.blobs
    memory = TransferMemory(Queues(reactor))
    clients = build_peer_clients(config, reactor, pool, metrics, store, memory)
    context = StorageContext(
        metadata=store,
        backends=backends,
        peers=clients.peers,
        settings=EngineSettings(instance_id=config.instance_discovery.instance_id),
        now=wall_clock,
        clock=reactor,
        token_bytes=secrets.token_bytes,
        metrics=metrics,
        jobs=jobs,
        keys=order.keys,
        # A backup only reads, so nothing expires and nothing is deleted.
        is_rewound=never_rewound,
        may_delete_objects=lambda: succeed(False),
        has_disk=disk_is_present,
        lower_bound=None,
        credential_clock=None,
        quotas=QuotaSettings(),
        maintenance=LeaseState(is_contested=True),
        memory=memory,
        s3_upload_slots=LocalSlots(Queues(reactor)),
    )
    builder = ClusterBackup(context, order.directory, set_lease, order.saves_s3)
    builder.shares_node_backup = is_on_other_disk(order.directory, config.data_paths())
    order.configure(builder, copy_now)
    try:
        clients.configure_tls(config)
        generation = await builder.create()
    except (BackupInProgress, UnusableCertificates) as error:
        raise CommandFailed(str(error)) from error
    except NoBackup as error:
        raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
    finally:
        await clients.peers.close()
        for backend in backends.values():
            await backend.close()
    report_cluster(builder, generation)
    return _Created(order, generation, builder, set(builder.lost))
