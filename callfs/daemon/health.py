"""A running node's checks of itself for ``GET /v1/status``, and the requests for those of its peers."""

import math
import os
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, FirstError

from callfs import __version__
from callfs.backends.peer.client import PeerClient, Recipient
from callfs.backends.peer.responses import parse_error, read_small
from callfs.config.loader import LoadedConfig
from callfs.config.rules import unknown_peer_warnings
from callfs.config.schema import Config
from callfs.daemon.foreign_files import bucket_notice, data_directory_notice
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.errors import CallFSError, MetadataUnavailable, PeerUnavailable
from callfs.jobs.bucket.reports import BucketReport
from callfs.jobs.health.acme import AcmeState
from callfs.jobs.health.backup_presence import BackupPresence
from callfs.jobs.health.backups import check_scheduled_backup
from callfs.jobs.health.conversion import check_conversion
from callfs.jobs.health.encryption import check_encryption
from callfs.jobs.health.eviction import ReadPolicy, check_eviction
from callfs.jobs.health.fallbacks import check_fallbacks
from callfs.jobs.health.inspector import LOCAL_SECONDS, Check, SecretRejected, SelfReport, run_checks
from callfs.jobs.health.last_backup import LastBackup, has_timer, read_backups, record_directory
from callfs.jobs.health.machine import check_machine, machine_id
from callfs.jobs.health.overload import TooManyConnections
from callfs.jobs.health.planned import is_catching_up
from callfs.jobs.health.stored_backups import read_stored_backups
from callfs.jobs.notifications.notifier import SenderState
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import encryption_of
from callfs.model import Instance
from callfs.runtime.deferreds import Mutex, returns_deferred, with_timeout
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.threads import ThreadRunner
from callfs.storage.cluster_state import read_root
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, Verdict, warning
from callfs.web.internal.bucket import BUCKET_REPORT
from callfs.web.internal.health import SELF_REPORT, SENDER_STATE

Parts = Mapping[str, Mapping[str, Any]]

_PROBE_SECONDS = 240.0
_NOTIFYING_PROBE_SECONDS = 15.0
"""Replaces ``_PROBE_SECONDS`` if a message about a problem is due within two minutes."""
_STATE_SECONDS = 3.0
_BUCKET_SECONDS = 5.0
_SCAN_SECONDS = 6 * 3600.0


class NodeReports:
    """
    The implementation of :class:`callfs.jobs.health.inspector.Reports`.

    :param jobs: threads that stay available while the disk is busy.
    :param readiness: the check behind ``/health/ready``.
    :param acme: returns the state of automatic HTTPS, if that is enabled.
    :param eviction_policy: ``None`` unless the store is in Redis.
    :param stopped_at: returns the time at which this node's previous run ended, if it is known.
    :ivar loaded: the configuration in effect. The service sets it at startup and after each reload.
    """

    def __init__(
        self,
        config: Config,
        context: StorageContext,
        disk: LocalDisk | None,
        bucket: SharedBucket | None,
        client: PeerClient,
        jobs: ThreadRunner,
        readiness: Callable[[], Awaitable[Parts]],
        acme: Callable[[], AcmeState | None] = lambda: None,
        eviction_policy: ReadPolicy | None = None,
        stopped_at: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._stopped_at = stopped_at
        self._started_at = context.now()
        self._eviction_policy = eviction_policy
        self._acme = acme
        self.loaded = LoadedConfig(config, {})
        self._context = context
        self._disk = disk
        self._bucket = bucket
        self._client = client
        self._jobs = jobs
        self._readiness = readiness
        self._machine_lock = Mutex()
        self._machine = machine_id()
        self._presence = BackupPresence(context.now)
        self._backup_makers = SharedResult(context.diskless_audience, "backup makers", list[str])
        """The nodes that have recorded a backup in the store. The others need not read those records."""
        self._results: dict[Subject, tuple[float, list[Finding] | Exception]] = {}

    async def own(self, with_checks: bool, cached: bool = False) -> SelfReport:
        """Return the report of this node. With ``cached``, it may reuse recent results."""
        context, config, found = self._context, self.loaded.config, []
        backups: list[LastBackup] | None = None
        stored: list[LastBackup] = []
        catching_up = False

        async def find_backups() -> list[Finding]:
            nonlocal backups, stored, catching_up
            if record_directory(config) is not None:
                read = partial(read_backups, config, context.metadata.store_id)
                backups = await self._run_blocking(self._presence.observe, read)
                max_age = config.integrity.max_backup_age
                if is_catching_up(backups, self._stopped_at(), self._started_at, context.now(), max_age):
                    catching_up = await self._run_blocking(has_timer, config)
                return await self._run_blocking(check_scheduled_backup, config)
            makers = self._backup_makers.received() if cached and context.relies_on_holder else None
            if makers is not None and context.settings.instance_id not in makers:
                return []
            with suppress(CallFSError):  # the check of the store reports this
                records = await read_stored_backups(context.metadata)
                self._backup_makers.publish(sorted({each.node for each in records}))
                if own := [each for each in records if each.node == context.settings.instance_id]:
                    stored = await self._run_blocking(self._presence.observe, own.copy)
            return []

        if with_checks:
            checks = [(name, self._recent(name, check, age * cached)) for name, check, age in self._checks(cached)]
            found = await run_checks(
                [(about(Kind.BACKUP_RECORDS), find_backups()), *checks], LOCAL_SECONDS, context.clock
            )
            found += context.alarms.findings()
        return SelfReport(
            context.settings.instance_id,
            __version__,
            context.now(),
            found,
            self._machine,
            backups,
            catching_up,
            context.omitted_heartbeat.at,
            stored,
        )

    async def _recent(self, subject: Subject, check: Callable[[], Check], max_age_seconds: float) -> list[Finding]:
        """Return the last result of a check if it is recent. Otherwise run the check."""
        now = self._context.clock.seconds()
        at, found = self._results.get(subject, (-math.inf, []))
        if isinstance(found, Exception) or any(each.verdict is Verdict.UNKNOWN for each in found):
            max_age_seconds = _PROBE_SECONDS if max_age_seconds > _PROBE_SECONDS else 0  # only scans are expensive
        elif any(each.is_problem for each in found):
            max_age_seconds = min(max_age_seconds, _PROBE_SECONDS)
        if not 0 <= now - at < max_age_seconds:
            try:
                found = await check()
            except (CallFSError, OSError, FirstError) as error:
                found = error
            self._results[subject] = now, found
        if isinstance(found, Exception):
            raise found
        return found

    def _checks(self, in_background: bool) -> Iterator[tuple[Subject, Callable[[], Check], float]]:
        """Yield each check with its subject, and the time for which the background assessment reuses its result."""
        config = self.loaded.config
        probe_seconds = _NOTIFYING_PROBE_SECONDS if config.notifications.urls else _PROBE_SECONDS
        yield about(Kind.MACHINE), self._check_machine, probe_seconds
        yield about(Kind.ENCRYPTION), self._check_encryption, probe_seconds
        yield about(Kind.COMPONENTS), self._check_components, probe_seconds
        if self._eviction_policy is not None:
            yield about(Kind.EVICTION_POLICY), partial(check_eviction, self._eviction_policy), probe_seconds
        if in_background and not self._context.maintenance.is_held:
            return  # the holder's report covers the bucket
        if (bucket := self._bucket) is not None and bucket.gate.is_open:
            yield about(Kind.S3_FOREIGN_FILE_SCAN), partial(self._check_bucket, bucket), _SCAN_SECONDS

    async def _check_machine(self) -> list[Finding]:
        peers = await check_peer_endpoints(self.loaded.config, self._context.metadata)
        loaded = replace(self.loaded, warnings=(*self.loaded.warnings, *peers))
        return await self._run_blocking(_check_machine, loaded, self._acme())

    async def _run_blocking[T](self, check: Callable[..., T], *arguments: Any) -> T:
        """Run a blocking check. The lock keeps a hung disk from occupying more than one thread."""
        async with self._machine_lock:
            return await self._jobs.run(check, *arguments)

    async def _check_encryption(self) -> list[Finding]:
        config = self.loaded.config
        try:
            state = encryption_of(await read_root(self._context.recent))
        except MetadataUnavailable:
            return []  # the check of the store reports this
        return await self._run_blocking(check_encryption, config, state)

    async def _check_bucket(self, bucket: SharedBucket) -> list[Finding]:
        return _foreign_files(await bucket_notice(self.loaded, bucket))

    async def _check_components(self) -> list[Finding]:
        parts = await self._readiness()
        backends = parts["backends"]
        states = {
            about(Kind.METADATA_STORE, parts["metadata"]["type"]): parts["metadata"],
            about(Kind.LOCK_SERVICE): parts["locks"],
            about(Kind.RAFT_MEMBER): parts.get("raft"),
            about(Kind.DATA_DIRECTORY): backends.get("localfs"),
            about(Kind.S3): backends.get("s3"),
        }
        return [_component(subject, state) for subject, state in states.items() if state is not None]

    async def of_peer(
        self, node: Instance, with_checks: bool, timeout_seconds: float, cached: bool = False
    ) -> SelfReport:
        """Request the report of another node. A failure does not affect the routing of other requests."""
        query = f"checks={with_checks}&cached={cached}".lower()
        to = Recipient(node.id, has_disk=node.root_id is not None)
        return await self._ask(to, node.api_endpoint, f"{SELF_REPORT}?{query}", SelfReport, timeout_seconds)

    async def sender_state(self, instance_id: str, url: str) -> SenderState | None:
        """Request the state of another node's notifier. Return ``None`` if it does not send one."""
        try:
            return await self._ask(Recipient(instance_id), url, SENDER_STATE, SenderState, _STATE_SECONDS)
        except PeerUnavailable:
            return None

    @returns_deferred
    async def bucket_report(self, node: Instance, probe: str) -> BucketReport | None:
        """Request another node's report on the bucket. Return ``None`` if it does not send one."""
        to, target = Recipient(node.id, has_disk=node.root_id is not None), f"{BUCKET_REPORT}?probe={probe}"
        try:
            return await self._ask(to, node.api_endpoint, target, BucketReport, _BUCKET_SECONDS)
        except PeerUnavailable:
            return None

    async def _ask[R: (SelfReport, SenderState, BucketReport)](
        self, to: Recipient, url: str, target: str, kind: type[R], timeout_seconds: float
    ) -> R:
        base = self.loaded.config.instance_discovery.peer_endpoints.get(to.instance_id, url).rstrip("/")
        request = self._fetch(to, base + target, kind, timeout_seconds)
        report = await with_timeout(
            Deferred.fromCoroutine(request),
            timeout_seconds,
            self._context.clock,
            lambda: PeerUnavailable(f"it did not respond within {timeout_seconds:.0f} s"),
        )
        if report.instance_id != to.instance_id:
            raise PeerUnavailable(f"a different node, {report.instance_id}, responded at {base}")
        return report

    async def _fetch[R: (SelfReport, SenderState, BucketReport)](
        self, to: Recipient, url: str, kind: type[R], timeout_seconds: float
    ) -> R:
        try:
            response = await self._client.request(to, "GET", url, {})
            body = await read_small(response, self._context.clock, timeout_seconds)
            if response.code == 401:
                raise SecretRejected(f"it responded with status 401 {parse_error(body).text}".rstrip())
            if response.code == 503 and parse_error(body).busy:
                raise TooManyConnections("it has too many connections")
            if response.code != 200:
                raise PeerUnavailable(f"it responded with status {response.code} {parse_error(body).text}".rstrip())
            return msgspec.json.decode(body, type=kind)
        except RequestFailed as error:
            raise PeerUnavailable(f"it cannot be reached: {error.text}") from error
        except (BodyFailed, msgspec.MsgspecError) as error:
            raise PeerUnavailable(f"its response is unusable: {error}") from error


async def check_peer_endpoints(config: Config, store: IMetadataStore) -> list[str]:
    """Return the warnings about peer endpoints. The store is read only if its nodes can change the result."""
    if not unknown_peer_warnings(config, ()):
        return []
    return unknown_peer_warnings(config, {node.id for node in await store.instances()})


def _check_machine(loaded: LoadedConfig, acme: AcmeState | None) -> list[Finding]:
    step = "correct the configuration, and restart the node"
    subject = about(Kind.CONFIGURATION)
    warnings = [warning(Code.CONFIGURATION_WARNING, subject, text, step) for text in loaded.warnings]
    return [
        *(warnings or [Finding(Code.OK, subject)]),
        *(Finding(Code.CONFIGURATION_DOUBT, subject, text, is_advisory=True) for text in loaded.doubts),
        *check_conversion(loaded.path),
        *check_machine(loaded.config, os.getpid(), acme),
        *check_fallbacks(loaded.config),
        *_foreign_files(data_directory_notice(loaded)),
    ]


def _foreign_files(notice: str | None) -> list[Finding]:
    if notice is None:
        return []
    step = "import the files, or move them elsewhere"
    return [warning(Code.FOREIGN_FILES, about(Kind.FOREIGN_FILES), notice, step)]


def _component(subject: Subject, state: Mapping[str, Any]) -> Finding:
    """Convert the state of a component in ``/health/ready``."""
    step = "check that it is running and reachable; the node's log has details"
    if state.get("damaged") and state.get("type") == "sqlite":
        step = "stop the daemon and run callfs fsck --salvage, with --backup DIR if you have one"
        return Finding(Code.METADATA_DAMAGED, subject, "the database is damaged", step, Verdict.UNAVAILABLE)
    if not state["ok"]:
        return Finding(
            Code.COMPONENT_FAILED, subject, state.get("message", "it is not ready"), step, Verdict.UNKNOWN
        )
    if "message" in state:
        return warning(
            Code.DISK_REJECTS_UPLOADS,
            subject,
            state["message"],
            "free up space, or check the kernel log for disk errors",
        )
    return Finding(Code.OK, subject)
