"""
The service that sends a node's notifications and heartbeats.

In each round, a node assesses the status, and fetches the receipts of the peers that it last knew. Of the nodes
that respond and have a receiver, the one with the lowest ID sends to it, and each failure passes that duty on. This
needs no leader and no quorum. Nodes that cannot reach each other both send, which is better than neither.

Nodes that can read the store are preferred, because only they check their peers. If none can, each node also sends
the new problems of its own machine.
"""

from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock, gatherResults
from twisted.logger import Logger

from callfs.config.schema import Config, NotificationsConfig
from callfs.config.secret import Secret
from callfs.errors import CallFSError
from callfs.jobs.health.inspector import Inspector
from callfs.jobs.notifications import delivery
from callfs.jobs.notifications.delivery import Attempt, Outcome, receiver_name
from callfs.jobs.notifications.messages import topic_for
from callfs.jobs.notifications.monitor import OutsideMonitor
from callfs.jobs.notifications.receipts import (
    Receipt,
    Saved,
    merge,
    read_saved,
    receipts_paths,
    receiver_id,
    write_saved,
)
from callfs.jobs.notifications.rules import (
    ROUND_SECONDS,
    Plan,
    Sightings,
    after_failure,
    is_told,
    plan,
    refresh,
)
from callfs.jobs.progress import StoredProgress
from callfs.jobs.services import new_job
from callfs.runtime.deferreds import shielded, with_timeout
from callfs.runtime.threads import JobRunner
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

_STARTUP_SECONDS = 1.5 * ROUND_SECONDS
"""The time after which an unfinished startup is a problem."""
_DISK_SECONDS = 3.0

_log = Logger()


class SenderState(msgspec.Struct, frozen=True):
    """
    A node's part in the choice of the sender.

    :param receipts: one for each of its receivers. It is empty while the node would not send.
    :param is_ready: whether it has completed its startup. Such a node knows more, and is preferred.
    :param is_sending: whether it is delivering a message, which its receipts do not show yet.
    :param sees_cluster: whether its latest assessment could read the store. Such a node is preferred above all.
    :param unchecked: the topics of its alarms that have not been checked since its start.
    """

    instance_id: str
    receipts: dict[str, Receipt]
    is_ready: bool
    is_sending: bool
    sees_cluster: bool
    unchecked: list[str]


class Reported(msgspec.Struct, frozen=True):
    """The result of :meth:`Notifier.report_now`: the subjects of the problems, and the state of each receiver."""

    subjects: list[str]
    attempts: list[Outcome]


def startup_problem(instance_id: str, text: str) -> Finding:
    """Return the finding of a daemon that cannot start or continue."""
    step = "see journalctl -u callfs, correct the cause, and run systemctl restart callfs"
    return Finding(Code.DAEMON_FAILED, about(Kind.DAEMON), text, step, Verdict.UNKNOWN, instance_id)


class Notifier(Service):
    """
    The notifications of a node. It runs from the beginning of the startup, and is idle unless it is configured.

    :param ask_peer: returns the state of the node with an ID and a URL, or ``None`` if it does not respond.
    :param network: runs deliveries. It shares no thread with requests.
    :param disk: runs accesses to the file, so that a hung disk does not hold up the message about it.
    :ivar waiting_for: what the startup is doing, or ``None`` once it is complete.
    """

    def __init__(
        self,
        config: Config,
        context: StorageContext,
        inspector: Inspector,
        ask_peer: Callable[[str, str], Coroutine[Any, Any, SenderState | None]],
        network: JobRunner,
        disk: JobRunner,
    ) -> None:
        self.waiting_for: str | None = "starting"
        self._settings = config.active_notifications
        self._server_url = config.external_url
        self._paths = receipts_paths(config)
        self._context = context
        self._clock = context.clock
        self._inspector = inspector
        self._ask_peer = ask_peer
        self._network = network
        self._disk = disk
        self._job = new_job(context, "notifications", "notifications", "notifier_failed", self._run, ROUND_SECONDS)
        self._monitor = OutsideMonitor(context.alarms, self._settings.heartbeat_url is not None)
        self._started_seconds = self._clock.seconds()
        self._seen = Sightings(self._started_seconds)
        self._receipts: dict[str, Receipt] = {}
        self._peers: dict[str, str] = {}
        self._on_disk = Saved()
        self._stored = StoredProgress(context.metadata, context.now, "notifications", dict[str, Receipt])
        self._in_store: dict[str, Receipt] | None = None
        self._url_errors: dict[Secret, str] = {}
        self._delivered: set[str] = set()
        """The names of the receivers that have got a message since :meth:`report_now` was last called."""
        self._round_lock = DeferredLock()
        self._sending = DeferredLock()
        inspector.check_notifications = self.findings

    def startService(self) -> None:
        """Start the rounds, if anything is configured."""
        Service.startService(self)
        self.configure(self._settings)

    def stopService(self) -> Deferred[None]:
        """Stop. Only a message in flight is awaited, so that the next start does not repeat it."""
        Service.stopService(self)
        self._job.stop()
        return self._sending.run(lambda: None)

    def configure(self, settings: NotificationsConfig) -> None:
        """Apply reloaded settings. A new receiver is told of the problems that already exist."""
        if settings.heartbeat_url != self._settings.heartbeat_url:
            self._monitor.restart(settings.heartbeat_url is not None)
        self._settings = settings
        self._url_errors.clear()  # the cause may have been outside the URL, such as a missing template
        self._receipts = {key: self._receipts.get(key, Receipt()) for key in map(receiver_id, settings.urls)}
        if self.running and not self._job.is_running and settings != NotificationsConfig():
            self._job.start(immediately=True)

    def state(self) -> SenderState:
        """Return the state that the peers ask for."""
        receipts = self._receipts if self.running else {}
        node, is_ready = self._inspector.instance_id, self.waiting_for is None
        unchecked = [topic_for(each, node) for each in self._context.alarms.unchecked.values()]
        return SenderState(node, receipts, is_ready, self._sending.locked, self._inspector.sees_cluster, unchecked)

    def findings(self) -> list[Finding]:
        """Return a finding for each receiver that cannot be reached."""
        step = "check the receiver and its URL, run systemctl reload callfs, then callfs status --test-notification"
        return [
            Finding(
                Code.NOTIFICATION_FAILED,
                about(Kind.RECEIVER, each.receiver),
                f"messages cannot be sent: {each.error}",
                step,
                Verdict.NEEDS_ATTENTION,
                alarm="notification",
            )
            for each in self._attempts()
            if each.error
        ]

    def _attempts(self) -> list[Attempt]:
        attempts = []
        for index, url in enumerate(self._settings.urls):
            error = self._url_errors.get(url) or self._receipts.get(receiver_id(url), Receipt()).error
            attempts.append(Attempt(receiver_name(index, url), error or None))
        return attempts

    async def send_test(self) -> list[Attempt]:
        """Try every URL. A success ends the finding about that URL, and what it has missed is sent next."""
        settings = self._settings
        attempts = await self._network.run(delivery.send_test, settings, self._server_url)
        for url, attempt in zip(settings.urls, attempts, strict=False):
            if attempt.error is not None:
                continue
            self._url_errors[url] = ""
            key = receiver_id(url)
            if (receipt := self._receipts.get(key)) and receipt.error:
                self._receipts[key] = replace(receipt, version=receipt.version + 1, error="", failed_at=0.0)
        if settings.heartbeat_url is not None and attempts[-1].error is None:
            self._monitor.reset()
        return attempts

    async def report_now(self) -> Reported:
        """Assess the status afresh, and send any new problem at once from this node."""
        self._delivered.clear()
        # A delivery must be recorded even if the caller disconnects.
        await shielded(Deferred.fromCoroutine(self._run(is_urgent=True)))
        outcomes = [
            Outcome(each.receiver, each.error, not each.error and each.receiver not in self._delivered)
            for each in self._attempts()
        ]
        return Reported([each.subject.label for each in self._seen.problems], outcomes)

    async def _run(self, is_urgent: bool = False) -> None:
        if self._settings == NotificationsConfig():
            return
        async with self._round_lock:
            started = self._clock.seconds()
            findings = await self._assess(is_urgent)
            await self._load()
            if findings is not None and self.running:
                self._seen.add(findings, started)
                await self._check_urls()
                await self._notify(await self._exchange(), is_urgent)
                await self._call_monitor()

    async def _assess(self, is_urgent: bool) -> list[Finding] | None:
        if self.waiting_for is None:
            adopted = None if is_urgent else self._inspector.adopt(1.5 * ROUND_SECONDS, must_be_new=True)
            return (adopted or await self._inspector.assess(in_background=not is_urgent)).findings
        if self._clock.seconds() - self._started_seconds < _STARTUP_SECONDS:
            return None
        return [startup_problem(self._inspector.instance_id, f"it serves no requests, and is {self.waiting_for}")]

    async def _check_urls(self) -> None:
        """Parse new URLs, so that a mistake shows before a message depends on them."""
        if urls := [url for url in self._settings.urls if url not in self._url_errors]:
            try:
                errors = await self._network.run(delivery.parse_urls, urls)
            except delivery.SenderFailed:
                return  # the next round tries again
            self._url_errors.update(zip(urls, errors, strict=True))

    async def _exchange(self) -> list[SenderState]:
        """Adopt the newer receipts of the peers, and return the states of all nodes that respond."""
        states = []
        if self._receipts:
            asked = [Deferred.fromCoroutine(self._ask_peer(*each)) for each in self._peers.items()]
            states = [each for each in await gatherResults(asked, consumeErrors=True) if each is not None]
        for each in states:
            self._receipts = merge(self._receipts, each.receipts)
        return [self.state(), *states]

    def _is_sender(self, key: str, states: Sequence[SenderState], is_urgent: bool) -> bool:
        candidates = [each for each in states if key in each.receipts]
        if is_urgent:
            return True
        if any(each.is_sending for each in candidates):
            return False
        seeing = [each for each in candidates if each.sees_cluster]
        if not seeing and self._has_own_news(self._receipts[key]):
            return True
        ready = [each for each in candidates if each.is_ready]
        failures = self._receipts[key].failures
        names = sorted(each.instance_id for each in seeing or ready or candidates)
        return names[failures % len(names)] == self._inspector.instance_id

    def _has_own_news(self, receipt: Receipt) -> bool:
        """Return whether this node has an untold problem, apart from the failed checks that all nodes share."""
        return any(
            each.node == self._inspector.instance_id
            and each.verdict is not Verdict.UNKNOWN
            and self._seen.is_confirmed(each)
            and not is_told(receipt, each)
            for each in self._seen.problems
        )

    async def _notify(self, states: Sequence[SenderState], is_urgent: bool) -> None:
        if not self.running:
            return  # what a node sees while it stops is not a problem
        now = self._context.now() / MICROSECONDS
        self._seen.add_unchecked(topic for each in states for topic in each.unchecked)
        due: dict[Secret, tuple[str, Plan]] = {}
        for index, url in enumerate(self._settings.urls):
            key, name = receiver_id(url), receiver_name(index, url)
            if self._is_sender(key, states, is_urgent):
                if self._inspector.sees_cluster:
                    self._receipts[key] = refresh(self._receipts[key], self._seen)
                planned = plan(self._receipts[key], self._seen, now, self._server_url, name, is_urgent)
                if planned is not None:
                    due[url] = name, planned
        if not due:
            await self._save()
            return
        async with self._sending:
            errors = await self._network.run(
                delivery.deliver, [(url, each.message) for url, (_, each) in due.items()]
            )
            for (url, (name, planned)), error in zip(due.items(), errors, strict=True):
                self._record(url, name, planned.receipt, error)
            await self._save()

    def _record(self, url: Secret, name: str, receipt: Receipt, error: str) -> None:
        key = receiver_id(url)
        if key not in self._receipts:
            return  # a reload has removed it
        if error:
            _log.warn(
                "cannot notify {receiver}: {reason}", event="notification_failed", receiver=name, reason=error
            )
            receipt = after_failure(self._receipts[key], receipt, error, receipt.sent_at)
        else:
            _log.info("notified {receiver}", event="notification_sent", receiver=name)
            self._url_errors[url] = ""
            self._delivered.add(name)
        self._receipts[key] = receipt

    async def _call_monitor(self) -> None:
        url, seconds = self._settings.heartbeat_url, self._clock.seconds()
        problems = [each for each in self._seen.problems if not self._seen.can_wait(each)]
        if url is not None and self.running and self._monitor.is_due(problems, seconds):
            (error,) = await self._network.run(delivery.deliver, [], url)
            if url == self._settings.heartbeat_url:
                self._monitor.record(error, seconds)

    async def _load(self) -> None:
        """Read the file, which a command changes if it cannot reach the daemon."""
        with suppress(TimeoutError):
            reading = self._disk.run(read_saved, self._paths)
            self._on_disk = await with_timeout(reading, _DISK_SECONDS, self._clock, TimeoutError)
        self._receipts = merge(self._receipts, self._on_disk.receipts)
        self._peers = self._on_disk.peers if self._inspector.peers is None else self._inspector.peers
        await self._sync_with_store()

    async def _sync_with_store(self) -> None:
        """Merge the receipts of a diskless node with those in the store, which outlast all such nodes."""
        if not (self._context.is_diskless and self._inspector.sees_cluster) or self._receipts == self._in_store:
            return
        with suppress(CallFSError):  # the next round tries again
            stored = await self._stored.load() or {}
            self._receipts = merge(self._receipts, stored)
            receipts = dict(self._receipts)
            if stored | receipts != stored:
                await self._stored.save(stored | receipts)
            self._in_store = receipts

    async def _save(self) -> None:
        await self._sync_with_store()
        if (saved := Saved(dict(self._receipts), self._peers)) != self._on_disk:
            with suppress(TimeoutError):
                writing = self._disk.run(write_saved, self._paths, saved)
                await with_timeout(writing, _DISK_SECONDS, self._clock, TimeoutError)
