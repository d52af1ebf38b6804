"""The service that starts a node, reloads its configuration and stops it."""

import os
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from callfs import __version__
from callfs.backends.localfs.root import RootInUse
from callfs.config.loader import LoadedConfig
from callfs.config.reload import Changes, apply_reload, reloadable_changes
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.daemon.admission import Admission
from callfs.daemon.foreign_files import (
    bucket_notice,
    data_directory_notice,
    refuse_cache_among_data,
    refuse_reserved_names,
)
from callfs.daemon.health import check_peer_endpoints
from callfs.daemon.initial_buckets import create_buckets
from callfs.daemon.listen import listen, serve_http_3
from callfs.daemon.node import build
from callfs.daemon.process import (
    install_resolver_pool,
    on_hangup,
    on_repeated_stop_signal,
    prepare_reactor,
    raise_file_limit,
)
from callfs.daemon.readiness import ReadinessChecks
from callfs.daemon.reloading import apply_config, apply_site_settings, apply_users
from callfs.daemon.root_user import check_root_user
from callfs.daemon.shutdown import Shutdown
from callfs.daemon.startup_checks import IdentityChecks
from callfs.daemon.supervisor import supervisor_from_environment
from callfs.daemon.workers.fork_server import ForkServer
from callfs.daemon.workers.pool import build_process_model
from callfs.errors import (
    CallFSError,
    CannotTakePart,
    InsufficientStorage,
    KeysUnusable,
    MetadataUnavailable,
    OutcomeUnknown,
    PeerUnavailable,
    StartupError,
    UpgradeWaiting,
)
from callfs.fs.accounts.configured import ConfiguredUsers
from callfs.jobs.duplicate_id import DuplicateIdWatch
from callfs.jobs.heartbeat import Heartbeat
from callfs.jobs.notifications.notifier import startup_problem
from callfs.jobs.notifications.without_daemon import report_once
from callfs.metadata.history.policy import root_defaults
from callfs.metadata.sqlite.store import SqliteStore
from callfs.metadata.storage.topology import NodeReport
from callfs.offline.saved_metadata import continue_upgrade, end_upgrade, refuse_while_restoring
from callfs.runtime.clock import system_clock
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.file_owner import foreign_owner_warning
from callfs.storage.cluster_state import ALIVE_SECONDS
from callfs.storage.placement.rules import LOCAL_BACKEND
from callfs.telemetry.audit import AuditLog
from callfs.telemetry.log import LogObserver

END_OF_TIME = 1 << 62
"""A timestamp that is later than any real one."""

_STORE_RETRY_SECONDS = 1.0


class _Interrupted(Exception):
    """Raised if the node is asked to stop during startup."""


class NodeService(Service):
    """
    The service that runs a node.

    Startup and shutdown are asynchronous. If the node cannot run, the service logs the reason, sets :attr:`failed`
    and stops the reactor.

    :param loaded: the validated configuration.
    :param reactor: the reactor that runs the node.
    :param observer: the log observer. Its level and format follow the configuration.
    :param reload: rereads the configuration on SIGHUP.
    :param failpoint: called at named steps of a write, so that tests can kill the process there.
    :param fork_server: see :func:`callfs.daemon.workers.fork_server.prefork`.
    :raises StartupError: a certificate is unusable.
    """

    name = "callfs"
    _log = Logger()

    def __init__(
        self,
        loaded: LoadedConfig,
        reactor: Any,
        *,
        observer: LogObserver,
        reload: Callable[[], LoadedConfig],
        failpoint: Failpoint = no_failpoint,
        fork_server: ForkServer | None = None,
    ) -> None:
        prepare_reactor(reactor)
        install_resolver_pool(reactor)
        self.failed = False
        self.failure_status = 1
        self._failure_text = ""
        self.observer = observer
        self._config = loaded.config
        self._loaded = loaded
        self._reactor = reactor
        self._reload = reload
        self._reloading = DeferredLock()
        self._ports: list[IListeningPort] = []
        self._http_3_port: IListeningPort | None = None
        self._starting: Deferred[None] | None = None
        self._awaiting_bucket: Deferred[None] | None = None
        self._stopping: Deferred[None] | None = None
        self._is_stopping = False
        self._supervisor = supervisor_from_environment(os.environ, reactor)
        self._audit: AuditLog | None = None
        self._apply_log_settings(loaded.config)
        processes = build_process_model(loaded.config, reactor, observer, fork_server)
        self._node = build(loaded.config, reactor, self._readiness, failpoint, self._fail_running_node, processes)
        self._node.reports.loaded = loaded
        self._node.enrollment.given_keys = loaded.sources
        self._node.metrics.lost_log_events(observer.lost_events)
        self._checks = ReadinessChecks(self._node, loaded.config, reactor)
        self._identity_checks = IdentityChecks(self._node, loaded.config, self._checks, reactor)
        filesystem = self._node.filesystem
        self._admission = Admission(ConfiguredUsers(filesystem.context, filesystem.accounts), loaded.config.auth)
        self._admitting: Deferred[None] | None = None

    # Starting

    def startService(self) -> None:
        """Start the node in the background."""
        Service.startService(self)
        self._starting = self._start()

    @returns_deferred
    async def _start(self) -> None:
        try:
            await self._start_parts()
        except _Interrupted:
            pass
        except (StartupError, CallFSError) as error:
            self.failure_status = 2 if isinstance(error, KeysUnusable) else 1
            self._fail("CallFS can't start: {reason}", reason=str(error))
            if isinstance(error, RootInUse):
                self._failure_text = ""  # another daemon or a maintenance command has the node
        except OSError as error:
            self._fail("CallFS can't start: {reason}", reason=str(error))
        except Exception:
            self._log.failure("CallFS can't start", event="start_failed")
            self._fail("CallFS can't start; the cause is in the log above")

    def _fail(self, text: str, **fields: Any) -> None:
        self.failed = True
        self._failure_text = self.observer.redacted(text.format(**fields))
        self._log.critical(text, event="start_failed", **fields)
        self._report_status(text.format(**fields))
        self._reactor.callLater(0, self._stop_reactor)

    def _fail_running_node(self, reason: str) -> None:
        """Stop the reactor because the running node cannot continue."""
        self._fail("CallFS has to stop: {reason}", reason=reason)

    def _stop_reactor(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            self._reactor.stop()

    async def _start_parts(self) -> None:
        config, node = self._config, self._node
        self._supervisor.starting()
        if config.log.audit_path is not None:
            self._audit = self._open_audit(config.log.audit_path)
        for warning in self._loaded.all_warnings:
            self._log.warn("{warning}", event="configuration_warning", warning=warning)
        if foreign := foreign_owner_warning(config.data_paths()):
            self._log.warn("{warning}", event="foreign_owner", warning=foreign)
        raise_file_limit()
        self._node.certificates.start(config)
        if self._node.disk is not None:
            refuse_reserved_names(self._node.disk.root.path)
            self._node.disk.root.lock()
        refuse_while_restoring(config)
        refuse_cache_among_data(config)
        node.encryption.load_at_startup()
        node.certificates.load_acme(is_worker=False, on_retry=lambda: apply_site_settings(node, self._config))
        apply_site_settings(node, config)
        self._node.pools.start()
        self._node.processes.prepare()
        on_hangup(self._reactor, self._handle_sighup)
        on_repeated_stop_signal(self._reactor, lambda: self._is_stopping, self._log_repeated_signal)
        self._node.metrics_site.ready = True
        await self._listen(self._node.site, config.server.listen_addr, "server.listen_addr")
        self._http_3_port = serve_http_3(config, self._reactor, node.site, node.certificates.server, node.processes)
        if self._node.s3_api is not None and config.s3.listen_addr:
            await self._listen(self._node.s3_api.listener, config.s3.listen_addr, "s3.listen_addr")
        if node.peer_listener is not None and (address := config.instance_discovery.listen_addr):
            await self._listen(node.peer_listener, address, "instance_discovery.listen_addr")
        if node.sftp_listener is not None and config.sftp.listen_addr:
            await self._listen(node.sftp_listener, config.sftp.listen_addr, "sftp.listen_addr")
        if config.metrics.listen_addr:
            await self._listen(self._node.metrics_site, config.metrics.listen_addr, "metrics.listen_addr")
        node.notifier.startService()  # the following steps can wait indefinitely
        expected_id = await self._identity_checks.expected_store_id()
        await deferToThreadPool(self._reactor, node.pools.queries, continue_upgrade, config)
        await self._start_raft()
        await self._retry_until_available(lambda: self._identity_checks.open_store(expected_id))
        if expected_id is None:
            await self._retry_until_available(self._refuse_mistakes)
        self._node.locks.start()
        await self._retry_until_available(node.clock_watch.note_last_run)
        await self._retry_until_available(self._identity_checks.verify_data_directory)
        await self._retry_until_available(node.encryption.confirm)
        if node.cache_keeper is not None:
            await node.cache_keeper.open()
        self._report_foreign_files(data_directory_notice(self._loaded))
        await self._retry_until_available(self._check_bucket)
        await self._retry_until_available(self._register)
        # A concurrent "callfs encryption enable" has either seen this node by now, or recorded its key.
        await self._retry_until_available(node.encryption.confirm)
        await self._retry_until_available(node.encryption.notify)
        await self._retry_until_available(self._identity_checks.check_advertised_url)
        await self._retry_until_available(self._node.clock_watch.check)
        await self._retry_until_available(lambda: check_root_user(config.auth, node.filesystem.users))
        await self._retry_until_available(self._admit_first_users)
        if node.cache_keeper is not None:
            self._report_status("checking the read cache")
        await self._retry_until_available(lambda: node.cache_tracker.open(lambda: self._is_stopping))
        await self._retry_until_available(node.history_upgrade.attempt)
        await node.epoch_start.record()
        await self._retry_until_available(lambda: create_buckets(config, node.filesystem))
        await node.processes.start_workers(node, self._admission.admitted(self._config))
        if self._is_stopping:
            raise _Interrupted
        await self._become_ready()

    @returns_deferred
    async def _refuse_mistakes(self) -> None:
        """Refuse mistaken settings for a new store. A used one must survive an upgrade, and gets an alarm."""
        store = self._node.store
        mistakes = [*self._loaded.mistakes, *await check_peer_endpoints(self._config, store)]
        if mistakes and store.was_empty and not await store.instances():
            raise StartupError(f"a setting is probably a mistake. {'. '.join(mistakes)}")

    async def _become_ready(self) -> None:
        """
        Start the jobs, and serve requests.

        A failed upgrade is undone by restoring only the metadata. No earlier step of the startup may therefore
        delete or move content, start a job or acknowledge a request. A step that can fail belongs there.
        """
        node = self._node
        await deferToThreadPool(self._reactor, node.pools.queries, end_upgrade, self._config)
        await self._remove_staged_blobs()
        await node.filesystem.uploads.start()
        if node.maintenance_lease is not None:
            await node.maintenance_lease.poll()  # the first runs of the jobs depend on it
        self._node.jobs.startService()
        if not self._is_stopping:
            await self._node.processes.serve()
            self._node.site.ready = True
            node.notifier.waiting_for = None
            self._start_renewal()
            self._checks.start_monitoring()
            self._supervisor.ready()
            if self._node.bucket is None or self._node.bucket.gate.is_open:
                self._report_ready()

    def _start_renewal(self) -> None:
        renewal, listener = self._node.certificates.renewal, self._node.challenge_listener
        if self._config.server.trial:  # its orders would count against the original's limits at the CA
            return
        if renewal is not None and listener is not None and not self._is_stopping:
            address = self._config.server.acme_listen_addr
            renewal.start(
                lambda: self._listen(listener, address, "server.acme_listen_addr"), self._switch_certificate
            )

    def _switch_certificate(self) -> Deferred[None]:
        """Make every process load the new certificate. The configuration file is not read again."""
        return self._apply_everywhere()

    def _report_foreign_files(self, notice: str | None) -> None:
        if notice is not None:
            self._log.warn("{warning}", event="foreign_files_found", warning=notice)

    @returns_deferred
    async def _verify_bucket(self) -> None:
        await self._identity_checks.verify_bucket()
        if self._node.bucket is not None:
            self._report_foreign_files(await bucket_notice(self._loaded, self._node.bucket))

    def _report_ready(self) -> None:
        self._supervisor.status("serving")
        self._node.metrics.ready(True)
        self._log.info(
            "CallFS {version} is ready at {url}",
            event="ready",
            version=__version__,
            url=self._config.external_url,
            instance_id=self._node.instance_id,
            memory_bytes=self._node.budget.total_bytes,
        )

    def _open_audit(self, path: Path) -> AuditLog:
        try:
            return AuditLog(path, self.observer.mask_known_secrets)
        except OSError as error:
            raise StartupError(f"log.audit_path, {path}, can't be written: {error.strerror}") from error

    def _report_status(self, text: str) -> None:
        self._supervisor.status(self.observer.redacted(text))
        if self._node.notifier.waiting_for is not None:
            self._node.notifier.waiting_for = self.observer.redacted(text)

    async def _listen(self, site: Factory, address: str, key: str) -> None:
        self._ports.append(await listen(self._reactor, site, address, key))
        self._log.info("listening on {address}", event="listening", address=address, setting=key)

    async def _retry_until_available(self, step: Callable[[], Deferred[Any]]) -> None:
        """
        Retry a step until the metadata store or S3 responds. After a power outage, all services start at once.

        :raises _Interrupted: the node was asked to stop.
        """
        last_reason = ""
        while not self._is_stopping:
            try:
                await step()
                self._end_upgrade_wait()
                return
            except UpgradeWaiting as waiting:
                if waiting.message != last_reason:
                    last_reason = waiting.message
                    self._begin_upgrade_wait(waiting)
            except (MetadataUnavailable, OutcomeUnknown) as error:
                self._end_upgrade_wait()
                if error.message != last_reason:
                    last_reason = error.message
                    self._log.warn(
                        "waiting for the metadata store: {reason}", event="store_awaited", reason=last_reason
                    )
                    self._report_status(f"waiting for the metadata store: {last_reason}")
            except PeerUnavailable as error:
                self._report_bucket_unavailable(error)
            if not self._is_stopping:
                await deferLater(self._reactor, _STORE_RETRY_SECONDS)
        raise _Interrupted

    def _begin_upgrade_wait(self, waiting: UpgradeWaiting) -> None:
        """Tell the log, the clients and the supervisor which nodes this one waits for."""
        self._log.warn("{reason}", event="upgrade_waiting", reason=waiting.message, nodes=list(waiting.nodes))
        self._node.site.upgrade_wait = waiting
        self._report_status(UpgradeWaiting.STATUS_PREFIX + waiting.message)
        self._supervisor.waiting()

    def _end_upgrade_wait(self) -> None:
        if self._node.site.upgrade_wait is not None:
            self._node.site.upgrade_wait = None
            self._report_status("starting")

    async def _start_raft(self) -> None:
        """Start the Raft node, if the metadata is stored in Raft."""
        membership = self._node.membership
        if membership is None or self._is_stopping:
            return
        if membership.certificate_watch is not None:
            membership.certificate_watch.start()
        self._report_status("waiting for the metadata cluster")
        try:
            await membership.raft.start()
        except CancelledError:
            raise _Interrupted from None
        except (CannotTakePart, CannotListenError) as error:
            raise StartupError(f"this node can't participate in its metadata cluster: {error}") from error

    @returns_deferred
    async def _check_bucket(self) -> None:
        """
        Verify that the bucket belongs to the metadata store.

        If S3 does not respond, the check continues in the background and the node serves content from other
        backends. The bucket is inaccessible until the check succeeds.
        """
        try:
            await self._verify_bucket()
        except PeerUnavailable as error:
            self._report_bucket_unavailable(error)
            self._awaiting_bucket = self._await_bucket()

    @returns_deferred
    async def _await_bucket(self) -> None:
        try:
            await deferLater(self._reactor, _STORE_RETRY_SECONDS)
            await self._retry_until_available(self._verify_bucket)
            self._log.info("S3 is available", event="bucket_recognised")
            if self._node.site.ready:
                self._report_ready()
            self._node.janitor.on_backend_available()
            self._node.reconciler.retry_now()
            self._node.scrubber.on_bucket_available()
        except _Interrupted:
            pass
        except (StartupError, CallFSError) as error:
            self._fail_running_node(str(error))
        except Exception:
            self._log.failure("the bucket can't be used", event="bucket_failed")
            self._fail_running_node("the bucket can't be used; the cause is in the log above")

    def _report_bucket_unavailable(self, error: PeerUnavailable) -> None:
        self._log.warn("waiting for S3: {reason}", event="bucket_awaited", reason=error.message)
        self._report_status(f"waiting for S3: {error.message}")

    @returns_deferred
    async def _register(self) -> None:
        """Register this node and start its heartbeat, which other nodes need before the startup is complete."""
        node, identity = self._node, self._checks.identity

        def report() -> NodeReport:
            usage = None if node.disk is None else node.disk.watch.usage
            free, used, reclaimable = (None, 0, 0) if usage is None else usage
            return NodeReport(free, used, node.scrubber.is_checked, node.reconciler.failing_count, reclaimable)

        if node.disk is not None:
            node.disk.presence.expected = identity
            await node.disk.watch.measure()
        duplicates = DuplicateIdWatch(
            node.store, node.filesystem.context.alarms, node.instance_id, self._config.advertise_url
        )
        # No other node can use an SQLite store. A diskless node relies on its own heartbeats; see StorageContext.
        writer = (
            node.raw_store.writer if isinstance(node.raw_store, SqliteStore) and node.disk is not None else None
        )
        heartbeat = Heartbeat(
            metadata=node.store,
            instance_id=node.instance_id,
            root_id=None if identity is None else identity.root_id,
            api_endpoint=self._config.advertise_url,
            now=system_clock,  # the other nodes need an independent witness
            clock=self._reactor,
            metrics=node.metrics,
            on_displaced=self._fail_running_node,
            has_data_directory=None if node.disk is None else node.disk.presence.check,
            zone=self._config.instance_discovery.zone,
            history=root_defaults(self._config.default_keep_seconds),
            report=report,
            saves_writes=self._config.raft_metadata and self._config.erasure.repair_delay >= ALIVE_SECONDS,
            may_be_behind=lambda: node.clock_watch.may_be_behind,
            commit_count=None if writer is None else lambda: writer.commit_count,
            on_omitted=node.filesystem.context.omitted_heartbeat.record,
            before_beat=duplicates.check if node.disk is None else None,
            on_return=self._confirm_keys if node.disk is None else None,
        )
        try:
            await heartbeat.register()
        except InsufficientStorage as error:
            # The node is already registered from an earlier run, and reads need no free space.
            self._log.warn("this node can't register: {reason}", event="heartbeat_failed", reason=error.message)
        node.scrubber.on_checked = heartbeat.beat_soon
        node.jobs.add("the heartbeat", heartbeat)
        heartbeat.startService()

    @returns_deferred
    async def _admit_first_users(self) -> None:
        try:
            await self._admission.record()
        except CallFSError as error:
            if not self._admission.has_begun:
                raise
            self._admit_later(error)  # reads need no writable store
        apply_users(self._node, self._admission.admitted(self._config))

    async def _confirm_keys(self) -> None:
        """Stop the node if it lacks a key that was enabled while it was not registered."""
        try:
            await self._node.encryption.confirm()
        except KeysUnusable as error:
            self._fail_running_node(str(error))

    async def _remove_staged_blobs(self) -> None:
        """
        Remove all staged blobs regardless of age: no upload is in flight yet, and the clock may have gone back.
        """
        if self._node.disk is None:
            return
        # A read-only disk has already been reported, and its content can still be served.
        with suppress(InsufficientStorage):
            removed = await self._node.disk.blobs.remove_stale_staged(END_OF_TIME)
            self._node.metrics.staged_removed(LOCAL_BACKEND, removed)

    # Running

    def _readiness(self) -> Deferred[Mapping[str, Mapping[str, Any]]]:
        return self._checks.parts()

    def _handle_sighup(self) -> None:
        self._supervisor.reloading()
        if self._audit is not None:
            self._audit.reopen()
        self._node.processes.reopen_logs()
        if self._node.certificates.renewal is not None:
            self._node.certificates.renewal.retry()
        self._reloading.run(self._reload_configuration)

    @returns_deferred
    async def _reload_configuration(self) -> None:
        try:
            loaded = self._reload()
            if mistakes := await self._new_mistakes(loaded):
                raise StartupError("; ".join(mistakes))
            self._node.encryption.check_reload(loaded.config)
            # Any other reload needs no metadata, so that keys can be changed during an outage.
            if loaded.config.auth.root_user not in (None, self._config.auth.root_user):
                if not self._node.site.ready:
                    raise StartupError("a new root user cannot be checked until the node is ready; reload again")
                await check_root_user(loaded.config.auth, self._node.filesystem.users)
        except (ConfigurationError, StartupError, CallFSError) as error:
            problems = error.problems if isinstance(error, ConfigurationError) else (error,)
            self._supervisor.reloaded("serving with the previous configuration: the new one is invalid")
            self._log.error(
                "the configuration isn't valid, nothing was changed: {problems}",
                event="reload_failed",
                problems="; ".join(str(problem) for problem in problems),
            )
            return
        changes = reloadable_changes(self._config, loaded.config)
        for warning in loaded.all_warnings:
            self._log.warn("{warning}", event="configuration_warning", warning=warning)
        self._apply_log_settings(loaded.config)
        self._config = apply_reload(self._config, loaded.config)
        self._admission.submit(self._config.auth)
        self._node.reports.loaded = replace(loaded, config=self._config)
        applied = self._apply_everywhere()
        applied.addCallback(lambda _: self._admit_new_users())
        applied.addCallback(lambda _: self._reloaded(changes))

    async def _new_mistakes(self, loaded: LoadedConfig) -> list[str]:
        """Return the mistakes that the node did not start with."""
        found, known = [*loaded.mistakes], [*self._loaded.mistakes]
        peers = loaded.config.instance_discovery.peer_endpoints
        # Until the node is ready, its store may be closed. The alarm then reports a peer after the restart.
        if self._node.site.ready and peers != self._config.instance_discovery.peer_endpoints:
            found += await check_peer_endpoints(loaded.config, self._node.store)
            known += await check_peer_endpoints(self._config, self._node.store)
        return [each for each in found if each not in known]

    def _apply_everywhere(self) -> Deferred[None]:
        """Apply the current configuration in this process at once, and then in the workers."""
        config = self._admission.admitted(self._config)
        apply_config(self._node, config)
        return self._node.processes.reload(config)

    @returns_deferred
    async def _admit_new_users(self) -> None:
        """Make one attempt to record the reloaded users, and apply the result."""
        if not self._admission.has_begun or self._is_stopping:
            return  # the startup records them
        before = self._admission.admitted(self._config)
        try:
            await self._admission.record()
        except CallFSError as error:
            self._admit_later(error)
        if not self._is_stopping and self._admission.admitted(self._config) != before:
            await self._apply_everywhere()

    def _admit_later(self, error: CallFSError) -> None:
        if self._admitting is None:
            self._log.warn(
                "the users in the configuration cannot be recorded yet, and new ones must wait: {reason}",
                event="users_not_recorded",
                reason=error.message,
            )
            self._admitting = self._keep_admitting()

    @returns_deferred
    async def _keep_admitting(self) -> None:
        while self._admission.has_pending and not self._is_stopping:
            await deferLater(self._reactor, _STORE_RETRY_SECONDS)
            await self._admit_new_users()
        self._admitting = None

    def _reloaded(self, changes: Changes) -> None:
        self._supervisor.reloaded("serving")
        self._log.info("configuration reloaded", event="reloaded", changed=list(changes.reloadable))
        if changes.after_restart:
            self._log.warn(
                "these settings take effect after a restart: {settings}",
                event="restart_needed",
                settings=", ".join(changes.after_restart),
            )

    def _apply_log_settings(self, config: Config) -> None:
        # Keep redacting the old secrets. They may be in use until a restart (a database password, for example) or
        # appear in pending log events.
        self.observer.set_secrets((*self._config.secrets(), *config.secrets()))
        self.observer.set_level(config.log.level)
        self.observer.set_format(config.log.format)

    # Stopping

    def stopService(self) -> Deferred[None]:
        """Stop gracefully. The result fires once everything is closed."""
        Service.stopService(self)
        if self._stopping is None:
            self._stopping = self._stop()
        return self._stopping

    @returns_deferred
    async def _stop(self) -> None:
        self._log.info("stopping", event="stopping")
        self._supervisor.stopping(self._config.server.shutdown_timeout)
        self._is_stopping = True
        starting, node = self._starting, self._node
        shutdown = Shutdown(node, self._reactor, self._config.server.shutdown_timeout)
        if node.certificates.renewal is not None:
            node.certificates.renewal.stop()
        if node.membership is not None and not node.site.ready:
            # The Raft node may be waiting indefinitely for other members.
            await node.membership.raft.stop()
        elif node.membership is not None:
            node.membership.raft.begin_shutdown()
        if node.bucket is not None and not node.bucket.gate.is_open:
            # The only request in flight is the bucket ownership check.
            node.bucket.bucket.abort()
        if starting is not None:
            await starting
        if self._awaiting_bucket is not None:
            await self._awaiting_bucket
        self._checks.stop_monitoring()
        await gatherResults([maybeDeferred(port.stopListening) for port in self._ports])
        await shutdown.run()
        if self._http_3_port is not None:
            # In-flight HTTP/3 requests needed the port until now.
            await maybeDeferred(self._http_3_port.stopListening)
        if self._audit is not None:
            self._audit.close()
        if self._failure_text:  # this blocks, but the reactor has nothing else left to do
            report_once(self._config, startup_problem(node.instance_id, self._failure_text), time.time())
        self._log.info("stopped", event="stopped")

    def _log_repeated_signal(self) -> None:
        self._log.info("already stopping; ignoring the repeated signal", event="stopping_already")
