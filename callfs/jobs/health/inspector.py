"""
Runs the health checks of the whole cluster from within a daemon, and lists its nodes.

The assessment is repeated every minute, and the checks of the machine every five. With notifications, both run
every 30 seconds. The scan for foreign objects runs every six hours, or five minutes after a problem. Diskless nodes
reuse the assessment of the holder of the maintenance lease.

The checks between nodes grow with the square of their number, whereas heartbeats and polls grow linearly.
"""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.interfaces import IReactorTime

from callfs.cluster.interfaces import ClusterStatus
from callfs.config.schema import IntegrityConfig
from callfs.errors import CallFSError, PeerUnavailable
from callfs.jobs.bucket.archived import ARCHIVED
from callfs.jobs.bucket.claim import check_second_database
from callfs.jobs.bucket.location import with_copy_advice
from callfs.jobs.health import redundancy
from callfs.jobs.health.backup_node import backups_stopped, remember_backup_node
from callfs.jobs.health.backups import check_backups, covering
from callfs.jobs.health.coverage import BucketUse
from callfs.jobs.health.early_purges import check_early_purges
from callfs.jobs.health.file_names import with_file_names
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.health.overload import TooManyConnections, refuses_connections
from callfs.jobs.health.planned import excuse_catch_up, excuse_stop
from callfs.jobs.health.refusals import check_coming_refusals, check_refusals
from callfs.jobs.health.refused_changes import check_refused_changes
from callfs.jobs.health.rejected_members import explain_rejected
from callfs.jobs.health.store import (
    RetentionWatch,
    check_heartbeat,
    check_responding,
    describe_history,
    node_subject,
    read_bucket_use,
    rejects_secret,
    unreachable,
)
from callfs.jobs.health.stored_backups import read_stored_backups
from callfs.jobs.health.sync_targets import check_sync_targets
from callfs.jobs.health.webhooks import check_webhooks
from callfs.jobs.maintenance.bucket_sweep import read_sweep_alarm
from callfs.jobs.redundancy.description import describe, describe_nodes
from callfs.jobs.redundancy.safe_stop import Reservation, read_reservation
from callfs.jobs.redundancy.status import Status, Survey, read_status
from callfs.jobs.rewinds.alarm import check_rewind
from callfs.jobs.services import new_job
from callfs.jobs.shared_results import SharedResult
from callfs.jobs.stored_alarms import CORRUPTION, CORRUPTION_SECONDS, read_alarm
from callfs.model import Instance
from callfs.runtime.deferreds import shielded, with_timeout
from callfs.storage.cluster_state import probe_cluster, read_registrations
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Assessment, Finding, Verdict, verdict_of
from callfs.storage.placement.assessment import judge
from callfs.storage.placement.rules import S3_BACKEND

LOCAL_SECONDS = 8.0
"""The timeout of each check that a node runs on itself."""
_PEER_SECONDS = LOCAL_SECONDS + 2
_VERSION_SECONDS = 2.0
_DISKLESS = ""
"""Stands for all diskless nodes among the recorded backups."""
_CLUSTER_SECONDS = 20.0
_MAX_BACKUP_SKEW = 3600 * MICROSECONDS

Check = Coroutine[Any, Any, list[Finding]]

INTERVAL_SECONDS = 60.0


class SelfReport(msgspec.Struct, frozen=True):
    """
    A node's report on itself.

    :param at: the timestamp on its clock when it completed the report.
    :param findings: empty unless checks were requested.
    :param machine: see :func:`callfs.jobs.health.machine.machine_id`.
    :param backups: its recorded backups, or ``None`` if they are unknown or it has no disk to record them on.
    :param stored_backups: on a diskless node, its view of the backups that it has recorded in the store.
    :param is_catching_up: see :func:`callfs.jobs.health.planned.is_catching_up`.
    :param omitted_heartbeat_at: the time of the last heartbeat that it did not store because it was idle.
    """

    instance_id: str
    version: str
    at: int
    findings: Sequence[Finding] = ()
    machine: str = ""
    backups: Sequence[LastBackup] | None = None
    is_catching_up: bool = False
    omitted_heartbeat_at: int | None = None
    stored_backups: Sequence[LastBackup] = ()


@dataclass
class _Round:
    """
    The observations of one assessment, for the checks that compare nodes.

    :param survey: the state of the nodes and files, or ``None`` if the store did not respond.
    :param nodes: the URL of each node, or ``None`` if the store did not return them.
    :param job_alarms: the names of the alarms in this node's report that its jobs have raised.
    :param sweep_alarm: the stored alarm of the bucket's sweep.
    :param reservation: the stop that is reserved, if any.
    """

    in_background: bool
    reports: dict[str, SelfReport] = field(default_factory=dict)
    survey: Survey | None = None
    nodes: dict[str, str] | None = None
    job_alarms: set[str] = field(default_factory=set)
    sweep_alarm: Finding | None = None
    reservation: Reservation | None = None


class _Shared(msgspec.Struct, frozen=True):
    """An assessment by the holder of the maintenance lease, and the URL of each node that it has covered."""

    assessment: Assessment
    nodes: dict[str, str]


class SecretRejected(PeerUnavailable):
    """A node has rejected this node's credentials."""


class Reports(Protocol):
    """The source of the nodes' reports on themselves."""

    async def own(self, with_checks: bool, cached: bool = False) -> SelfReport:
        """Return the report of this node. With ``cached``, it may reuse recent results."""

    async def of_peer(
        self, node: Instance, with_checks: bool, timeout_seconds: float, cached: bool = False
    ) -> SelfReport:
        """
        Request the report of another node.

        :raises callfs.errors.PeerUnavailable: the node did not send one.
        """


async def run_checks(checks: Sequence[tuple[Subject, Check]], seconds: float, clock: IReactorTime) -> list[Finding]:
    """
    Run checks concurrently. A check that fails or times out results in a finding with the verdict "unknown".

    :param checks: each check with its subject.
    """

    async def run(subject: Subject, check: Check) -> list[Finding]:
        try:
            return await with_timeout(shielded(Deferred.fromCoroutine(check)), seconds, clock, TimeoutError)
        except TimeoutError:
            reason = f"no result within {seconds:.0f} s"
        except (CallFSError, OSError) as error:
            reason = str(error)
        except FirstError as error:
            reason = error.subFailure.getErrorMessage()
        step = "fix the cause and check again; callfs doctor and the node's log have details"
        return [Finding(Code.NOT_CHECKED, subject, f"not checked: {reason}", step, Verdict.UNKNOWN)]

    results = await gatherResults([Deferred.fromCoroutine(run(*each)) for each in checks], consumeErrors=True)
    return [finding for result in results for finding in result]


class Inspector:
    """
    The health of the cluster as this node sees it.

    :param raft_status: returns this node's Raft status, or ``None`` with another metadata store.
    :param store_type: the value of ``metadata_store.type``.
    :param max_backup_age: the value of ``integrity.max_backup_age``.
    :ivar peers: the URL of each other node when the store last listed them, or ``None`` before that.
    :ivar sees_cluster: whether the latest assessment could read the files and the nodes from the store.
    :ivar check_notifications: returns the findings of the notifier, which sets it.
    """

    def __init__(
        self,
        context: StorageContext,
        reports: Reports,
        raft_status: Callable[[], ClusterStatus | None],
        store_type: str,
        max_backup_age: float,
    ) -> None:
        self.peers: dict[str, str] | None = None
        self.sees_cluster = False
        self.check_notifications: Callable[[], list[Finding]] = list
        self._latest: tuple[float, Assessment] | None = None
        self._reports = reports
        self.instance_id = context.settings.instance_id
        self.now = context.now
        self._context = context
        self._raft_status = raft_status
        self._store_type = store_type
        self._max_backup_age = max_backup_age
        self._retention = RetentionWatch(context)
        self._assessed_alarms: list[Finding] = []
        # The last known inputs of the backup check, so that an outage does not clear its alarm.
        self._backups: dict[str, Sequence[LastBackup]] = {}
        self._stored_backups: Sequence[LastBackup] = ()
        self._disks = [self.instance_id] if store_type == "sqlite" else ["any node"]
        self._needs_backup = store_type == "sqlite"
        self._backup_node = ""
        self._bucket_use: BucketUse | None = None
        context.alarms.on_change = self._export_alarms
        self._shared = SharedResult(context.diskless_audience, "assessment", _Shared)

    def adopt(self, max_age_seconds: float, must_be_new: bool = False) -> Assessment | None:
        """
        On a diskless node, export and return the lease holder's assessment, if it is recent and covers this node.

        :param must_be_new: whether to refuse one that is not newer than this node's latest.
        """
        context, shared = self._context, self._shared.received()
        if shared is None or not context.relies_on_holder or self.instance_id not in shared.nodes:
            return None
        age_seconds = abs(self.now() - shared.assessment.at) / MICROSECONDS
        if age_seconds > max_age_seconds:
            return None
        if self._latest is not None and self._latest[1].at >= shared.assessment.at:
            return None if must_be_new else self._latest[1]
        findings = [each for each in shared.assessment.findings if each.alarm != "notification"]
        assessment = replace(shared.assessment, findings=findings + self.check_notifications())
        self._export(assessment, _Round(True, job_alarms=set(context.alarms.active)))
        self.peers = {node: url for node, url in shared.nodes.items() if node != self.instance_id}
        self.sees_cluster, self._latest = True, (context.clock.seconds() - age_seconds, assessment)
        return assessment

    async def recent(self, max_age_seconds: float = 1.5 * INTERVAL_SECONDS) -> Assessment:
        """Return the latest assessment, or a new background assessment if that is too old."""
        if self._latest is not None and self._context.clock.seconds() - self._latest[0] < max_age_seconds:
            return self._latest[1]
        return await self.assess(in_background=True)

    async def assess(self, in_background: bool = False) -> Assessment:
        """
        Run all checks on all nodes, and update the metrics. This works during an outage.

        :param in_background: whether the nodes may reuse the results of their expensive checks.
        """
        context, seen = self._context, _Round(in_background)
        checks = [
            (redundancy.SUBJECT, self._check_redundancy(seen)),
            (about(Kind.STORED_ALARMS), self._check_store(seen)),
            (about(Kind.THIS_NODE), self._check_self(seen)),
            (about(Kind.OTHER_NODES), self._check_peers(seen)),
        ]
        found = await run_checks(checks, _CLUSTER_SECONDS, context.clock)
        found = await run_checks([(about(Kind.RAFT), self._check_quorum())], LOCAL_SECONDS, context.clock) + found
        if (status := self._raft_status()) is not None:
            down = () if seen.survey is None else seen.survey.cluster.down(seen.survey.cluster.nodes)
            found = explain_rejected(found, status.raft, seen.nodes or {}, down)
        found += self.check_notifications()
        if (sweep := seen.sweep_alarm) is not None:  # it belongs to no node, so that a takeover does not resolve it
            found = [*(each for each in found if each.alarm != sweep.alarm), sweep]
        machines = {node: each.machine for node, each in seen.reports.items() if each.machine}
        if (survey := seen.survey) is not None:
            found += redundancy.check_machines(survey.cluster.topology.zones, machines, survey.survives_loss_of)
        if len(seen.reports) > 1 and not any(each.alarm == "clock_skew" for each in found):
            found.append(Finding(Code.OK, about(Kind.CLOCKS), f"the clocks of {len(seen.reports)} nodes agree"))
        if survey is not None and len(survey.cluster.topology.zones) > 1:
            found += await run_checks(
                [(about(Kind.BACKUP), self._find_backup_node(seen))], LOCAL_SECONDS, context.clock
            )
        backup, backup_at = self._check_backups(seen, found)
        if (protected_at := self._protected_at()) is not None:
            found = redundancy.with_backup(found)
        catching_up = [node for node, each in seen.reports.items() if each.is_catching_up]
        found = excuse_catch_up([*found, backup], catching_up)
        if survey is not None and seen.reservation is not None:
            found = excuse_stop(found, seen.reservation, survey, self.now())
        assessment = Assessment(self.instance_id, self.now(), found, backup_at, protected_at)
        self._export(assessment, seen)
        self.sees_cluster = seen.nodes is not None and survey is not None
        if seen.nodes is not None and survey is not None:
            self._shared.publish(_Shared(assessment, seen.nodes))
        else:
            self._shared.withdraw()
        self._latest = context.clock.seconds(), assessment
        return assessment

    async def _find_backup_node(self, seen: _Round) -> list[Finding]:
        records = {node: each.backups or () for node, each in seen.reports.items()}
        self._backup_node = await remember_backup_node(self._context.metadata, records, self.now())
        return []

    def _check_backups(self, seen: _Round, found: list[Finding]) -> tuple[Finding, int | None]:
        records = {node: each.backups for node, each in seen.reports.items() if each.backups is not None}
        self._backups |= records
        if self._stored_backups:
            observed = {each.destination: each for one in seen.reports.values() for each in one.stored_backups}
            self._backups[_DISKLESS] = [_as_observed(each, observed) for each in self._stored_backups]
        if seen.survey is not None:
            self._disks = list(seen.survey.cluster.topology.zones)
            # The stop of a node does not make a backup necessary that was optional before.
            if seen.reservation is None or self.now() >= seen.reservation.expires_at:
                self._needs_backup = any(each.verdict is Verdict.NO_REDUNDANCY for each in found)
        if not self._backups and not self._disks:
            text = "not checked: no node has a disk, and no backup is recorded"
            return Finding(Code.BACKUP_MISSING, about(Kind.BACKUP), text), None
        finding, at = check_backups(
            self._backups, self._disks, self.now(), self._max_backup_age, self._needs_backup, self._bucket_use
        )
        if not records.keys() >= set(self._disks):
            finding = replace(finding, text=f"not all nodes have reported; as far as is known, {finding.text}")
        elif finding.code is Code.BACKUP_MISSING and self._backup_node and self._max_backup_age:
            finding = backups_stopped(self._backup_node)
        return finding, at

    def _protected_at(self) -> int | None:
        """Return the time of the last backup of the whole store on another disk, if it is recent."""
        max_age = (self._max_backup_age or IntegrityConfig.max_backup_age) * MICROSECONDS

        def protects(backup: LastBackup) -> bool:
            age = self.now() - backup.at
            is_whole = not (backup.omits_s3 or backup.is_gone)
            return backup.is_external and is_whole and -_MAX_BACKUP_SKEW <= age <= max_age

        last = covering({node: list(filter(protects, found)) for node, found in self._backups.items()}, self._disks)
        return None if last is None else last.at

    def _export(self, assessment: Assessment, seen: _Round) -> None:
        verdict = verdict_of(assessment.findings)
        verdicts = {each.value: each is verdict for each in Verdict}
        self._context.metrics.status(verdicts, assessment.needs_action, (assessment.backup_at or 0) / MICROSECONDS)
        self._assessed_alarms = [
            each
            for each in assessment.findings
            if each.alarm and each.node in (None, self.instance_id) and each.alarm not in seen.job_alarms
        ]
        self._export_alarms()

    def _export_alarms(self) -> None:
        """Export the alarms of this node and of the cluster. Those of jobs do not wait for an assessment."""
        active = [*self._assessed_alarms, *self._context.alarms.findings()]
        self._context.metrics.alarms(
            {(each.alarm, "critical" if each.severity == "critical" else "warning") for each in active}
        )

    async def _check_quorum(self) -> list[Finding]:
        if (status := self._raft_status()) is None:
            return []
        raft = status.raft
        voters = [each.node_id for each in raft.membership.members if each.voter]
        return redundancy.check_quorum(voters, {raft.node_id, *status.connected}, raft.leader is not None)

    async def _check_store(self, seen: _Round) -> list[Finding]:
        context = self._context
        found = await self._retention.check() + await read_alarm(context, CORRUPTION, CORRUPTION_SECONDS)
        found += await check_early_purges(context.metadata, context.now())
        found += await check_refusals(context) + await check_coming_refusals(context)
        found += await check_refused_changes(context.metadata)
        found += await check_sync_targets(context)
        found += await check_webhooks(context.metadata, context.now())
        if stored := await read_stored_backups(context.metadata):
            self._stored_backups = stored
        found += await check_rewind(context.metadata, S3_BACKEND in context.backends)
        if S3_BACKEND in context.backends:
            found += await check_second_database(context.metadata)
            found += await read_alarm(context, ARCHIVED)
        if context.maintenance.is_contested:
            seen.sweep_alarm = await read_sweep_alarm(context.metadata, context.now)
        if not seen.in_background:  # this cannot find a problem
            found += await describe_history(
                context.metadata, context.clock, context.now(), S3_BACKEND in context.backends
            )
        return found

    async def _check_redundancy(self, seen: _Round) -> list[Finding]:
        status = await read_status(self._context, self._raft_status())
        described = describe(status)
        seen.survey = status.survey
        self._bucket_use = await read_bucket_use(self._context, status.survey)
        if len(status.survey.cluster.nodes) > 1 and (held := await read_reservation(self._context)) is not None:
            seen.reservation = held.value
        found = [*redundancy.explain_files(described), *status.cluster_findings()]
        found = await with_copy_advice(self._context.metadata, found)
        found = [await with_file_names(self._context, status.survey, each) for each in found]
        found += redundancy.check_gaps(status.survey.gaps())
        found += redundancy.check_topology(described) or _check_single_copies(status)
        return [
            *(found or [Finding(Code.OK, redundancy.SUBJECT)]),
            *redundancy.check_capacity(described),
            redundancy.check_metadata(described, self._store_type),
        ]

    async def _check_self(self, seen: _Round) -> list[Finding]:
        report = seen.reports[self.instance_id] = await self._reports.own(True, seen.in_background)
        seen.job_alarms.update(self._context.alarms.active)
        return [replace(each, node=self.instance_id) for each in report.findings]

    async def _check_peers(self, seen: _Round) -> list[Finding]:
        registered = await self._context.metadata.instances()
        peers = [node for node in registered if node.id != self.instance_id]
        self.peers = {node.id: node.api_endpoint for node in peers}
        seen.nodes = {node.id: node.api_endpoint for node in registered}
        checks = [(node_subject(node), self._check_peer(node, seen)) for node in peers]
        return await run_checks(checks, _CLUSTER_SECONDS, self._context.clock)

    async def _check_peer(self, node: Instance, seen: _Round) -> list[Finding]:
        asked_at = self.now()
        try:
            report = await self._reports.of_peer(node, True, _PEER_SECONDS, seen.in_background)
        except SecretRejected as error:
            # Without heartbeats, the response may come from a stranger that has inherited the address.
            return [check_heartbeat(node, asked_at) or rejects_secret(node, f"not checked: {error.message}")]
        except TooManyConnections:
            return [check_heartbeat(node, asked_at) or refuses_connections(node)]
        except PeerUnavailable as error:
            return [check_heartbeat(node, asked_at) or unreachable(node, f"not checked: {error.message}")]
        seen.reports[node.id] = report
        first = check_responding(node, (report.at - self.now()) / MICROSECONDS, asked_at)
        return [first, *(replace(each, node=node.id) for each in report.findings)]

    async def nodes(self) -> list[dict[str, Any]]:
        """Probe the registered nodes, and describe each. ``last_seen_at`` is a timestamp."""
        instances = {node.id: node for node in await read_registrations(self._context)}
        pending = {name: Deferred.fromCoroutine(self._version(node)) for name, node in instances.items()}
        cluster, raft = await probe_cluster(self._context), self._raft_status()
        return [
            {"reclaimable_bytes": 0, **each}
            | {
                "url": node.api_endpoint,
                "last_seen_at": node.last_seen_at,
                "version": await pending[node.id],
                "role": raft and _role(raft, node),
            }
            for each in describe_nodes(cluster)
            if (node := instances.get(each["instance_id"]))
        ]

    async def _version(self, node: Instance) -> str | None:
        if node.id == self.instance_id:
            return (await self._reports.own(False)).version
        try:
            return (await self._reports.of_peer(node, False, _VERSION_SECONDS)).version
        except PeerUnavailable:
            return None


def _as_observed(stored: LastBackup, observed: Mapping[str, LastBackup]) -> LastBackup:
    """Return a stored record with what its node sees of the backup. That node may no longer exist."""
    if (view := observed.get(stored.destination)) is None:
        return replace(stored, last_seen_at=stored.at)
    return replace(stored, is_gone=view.is_gone, last_seen_at=view.last_seen_at)


def _check_single_copies(status: Status) -> list[Finding]:
    """Report intentional single copies, which meet their target and therefore are in no count of problems."""
    verdicts = [judge(group, status.survey.cluster) for group in status.survey.groups]
    if not any(each.tolerance == each.target == 0 for each in verdicts):
        return []
    return [redundancy.single_copies()]


def _role(status: ClusterStatus, node: Instance) -> str | None:
    """Return a node's role in Raft. ``raft.node_id`` may differ from the instance ID, but the URL is the same."""
    members = status.raft.membership.members
    matches = [each for each in members if each.node_id == node.id]
    for member in matches or [each for each in members if each.api_endpoint == node.api_endpoint]:
        return "leader" if member.node_id == status.raft.leader else "follower" if member.voter else "learner"
    return None


class StatusWatch(Service):
    """A service that assesses the cluster once a minute."""

    def __init__(self, context: StorageContext, inspector: Inspector) -> None:
        self._is_outdated = False
        self._is_first_run = True
        self._awaits_holder = False

        def adopt_first() -> None:
            if self._awaits_holder and inspector.adopt(1.5 * INTERVAL_SECONDS) is not None:
                self._awaits_holder = False

        async def assess() -> None:
            is_first_run, self._is_first_run = self._is_first_run, False
            if self._is_outdated:
                self._is_outdated = False
                await inspector.assess(in_background=True)
            elif inspector.adopt(1.5 * INTERVAL_SECONDS) is None:
                # The holder's first assessment that covers this node may be due only now.
                self._awaits_holder = (
                    is_first_run and context.relies_on_holder and bool(context.maintenance.received)
                )
                if not self._awaits_holder:
                    await inspector.recent(INTERVAL_SECONDS / 2)  # the notifier may just have made one

        context.maintenance.on_received.append(adopt_first)
        self._job = new_job(context, "status", "status", "assessment_failed", assess, INTERVAL_SECONDS)

    def assess_soon(self) -> None:
        """Schedule a new assessment, because an alarm has been stored or has changed."""
        self._is_outdated = True
        self._job.trigger()

    def startService(self) -> None:
        """Start the job. Its first run waits for one interval, during which the cluster settles."""
        Service.startService(self)
        self._job.start()

    def stopService(self) -> None:
        """Stop the job. A run is not awaited, because it changes nothing and may be waiting for a dead node."""
        Service.stopService(self)
        self._job.stop()
