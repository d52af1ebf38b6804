"""
Decides whether a receiver is due a message. This module does no I/O.

A *problem* is a finding that needs action. It has a *topic*, the thing that it is about, and a *signature*, which
follows from its code and not its text. Each new signature is reported. A topic is resolved once it has no
problem, so a warning that turns into a failure is never called resolved. A signature that stays away is forgotten
even if its topic remains, so that its return is reported.

After a restart, a suspended orphan sweep of a disk is resolved only by the next sweep, six hours later.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs.jobs.health.redundancy import is_in_progress
from callfs.jobs.notifications.messages import Message, is_about_kind, is_about_node, status_message, topic_of
from callfs.jobs.notifications.receipts import Receipt
from callfs.storage.finding_codes import Kind, about
from callfs.storage.findings import PLANNED, Finding, Verdict, worst_first

ROUND_SECONDS = 30.0
REMINDER_SECONDS = 86400.0
FLAPPING_SECONDS = 1800.0
"""A problem that returns within this time is not reported as resolved again until it has been gone for as long."""
RESTART_SECONDS = 180.0
"""The time that jobs get after a start to raise their alarms again."""
PATIENCE_SECONDS = 3600.0
"""The time that jobs get to end a problem that offers nothing to do. ``CallFSNeedsAction`` waits as long."""

_CONFIRM_SECONDS = 2 * ROUND_SECONDS / 3
_GONE_SECONDS = 1.5 * ROUND_SECONDS
_MAX_RETRY_SECONDS = 900.0
_NEED_ALL_NODES = (Kind.BACKUP, Kind.ZONES, Kind.REPAIR)
"""The subjects whose problems can be missed while any node does not respond."""


def signature_of(finding: Finding) -> str:
    """Return what distinguishes the problems of one topic: their gravity, code, variant and subject name."""
    parts = finding.verdict.value, finding.alarm, f"{finding.code}/{finding.variant}", finding.subject.name
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:8]


class Sightings:
    """
    The problems that one node has seen. Times are from a monotonic clock.

    :ivar problems: those of the latest assessment, worst first.
    """

    def __init__(self, seconds: float) -> None:
        self.problems: list[Finding] = []
        self._started = self._seconds = seconds
        self._first_seen: dict[tuple[str, str], float] = {}
        self._last_seen: dict[str, float] = {}
        self._signature_seen: dict[tuple[str, str], float] = {}
        self._last_unchecked: dict[str, float] = {}
        self._last_silent: dict[str, float] = {}

    def add(self, findings: Sequence[Finding], seconds: float) -> None:
        """Record an assessment."""
        self.problems, self._seconds = worst_first(each for each in findings if each.needs_action), seconds
        for each in self.problems:
            key = topic_of(each), signature_of(each)
            self._first_seen.setdefault(key, seconds)
            self._signature_seen[key] = seconds
        for each in [*self.problems, *(each for each in findings if each.variant == PLANNED)]:
            self._last_seen[topic_of(each)] = seconds
            if each.verdict is Verdict.UNKNOWN and each.subject.kind is Kind.NODE:
                self._last_silent[each.subject.name] = seconds
        self._signature_seen = {
            key: at for key, at in self._signature_seen.items() if seconds - at < FLAPPING_SECONDS
        }
        self._first_seen = {
            key: at
            for key, at in self._first_seen.items()
            if key in self._signature_seen and seconds - self._last_seen[key[0]] < _GONE_SECONDS
        }

    def add_unchecked(self, topics: Iterable[str]) -> None:
        """Record the topics whose checks have had no result since their node started."""
        self._last_unchecked.update(dict.fromkeys(topics, self._seconds))

    def _silent_nodes(self) -> list[str]:
        return [node for node, at in self._last_silent.items() if self._seconds - at < _GONE_SECONDS]

    def _is_hidden(self, topic: str) -> bool:
        if topic in self._last_unchecked and self._seconds - self._last_unchecked[topic] < _GONE_SECONDS:
            return True
        return any(is_about_node(topic, node) for node in self._silent_nodes())

    def has_ended(self, topic: str, signature: str) -> bool:
        """Return whether one problem has been away for so long that its return would be news."""
        if self._is_hidden(topic) or (topic, signature) in self._signature_seen:
            return False
        return self._seconds - self._started >= FLAPPING_SECONDS

    def is_confirmed(self, problem: Finding) -> bool:
        """Return whether a current problem has outlasted a round, which an election or a restart does not."""
        first_seen = self._first_seen[topic_of(problem), signature_of(problem)]
        return self._seconds - first_seen >= _CONFIRM_SECONDS

    def can_wait(self, problem: Finding) -> bool:
        """Return whether a job is ending a current problem, as after a planned change, and is not overdue."""
        first_seen = self._first_seen[topic_of(problem), signature_of(problem)]
        return is_in_progress(problem) and self._seconds - first_seen < PATIENCE_SECONDS

    def is_gone(self, topic: str, is_flapping: bool) -> bool:
        """Return whether a topic has been without a problem for long enough."""
        if any(each.verdict is Verdict.UNKNOWN and each.subject.kind is not Kind.NODE for each in self.problems):
            return False  # the check that would find it may not have run
        needs_all_nodes = any(is_about_kind(topic, kind) for kind in _NEED_ALL_NODES)
        if self._is_hidden(topic) or (self._silent_nodes() and needs_all_nodes):
            return False
        needed = _GONE_SECONDS if topic in self._last_seen else RESTART_SECONDS
        if is_flapping:
            needed = FLAPPING_SECONDS
        return self._seconds - self._last_seen.get(topic, self._started) >= needed


class Plan(NamedTuple):
    """A message that is due, and the receipt once it has been delivered."""

    message: Message
    receipt: Receipt


def plan(receipt: Receipt, seen: Sightings, now: float, server_url: str, name: str, is_urgent: bool) -> Plan | None:
    """
    Decide what to tell one receiver, if anything.

    :param name: the receiver's name. Only other receivers are told of its failures.
    :param is_urgent: whether to wait neither for a confirmation nor for the time of a retry.
    """
    problems = [each for each in seen.problems if each.subject != about(Kind.RECEIVER, name)]
    if not is_urgent:
        problems = [each for each in problems if is_told(receipt, each) or not seen.can_wait(each)]
    current: dict[str, frozenset[str]] = {}
    for each in problems:
        current[topic_of(each)] = current.get(topic_of(each), frozenset()) | {signature_of(each)}
    told = receipt.problems
    new = [each for each in problems if not is_told(receipt, each)]
    resolved = [topic for topic in told if seen.is_gone(topic, topic in receipt.resolved_at)]
    if not problems and len(resolved) < len(told):
        return None  # "no action is needed" is said once, for all topics
    if receipt.failures:
        is_due = is_urgent or is_retry_due(receipt, now)
    elif new:
        is_due = is_urgent or any(map(seen.is_confirmed, new))
    elif problems:
        is_due = bool(resolved) or is_reminder_due(receipt, now)
    else:
        is_due = bool(resolved)
    if not is_due:
        return None

    remaining = {topic: each for topic, each in told.items() if topic not in resolved}
    resolved_at = recent_resolutions(receipt, now)
    for topic, signatures in current.items():
        remaining[topic] = signatures | told.get(topic, frozenset())
    message = status_message(
        server_url,
        [*new, *(each for each in problems if each not in new)],
        resolved,
        is_new=bool(new),
        missed=sorted(receipt.missed.difference(current, told)),
    )
    return Plan(message, Receipt(receipt.version + 1, now, remaining, resolved_at | dict.fromkeys(resolved, now)))


def is_told(receipt: Receipt, problem: Finding) -> bool:
    """Return whether a receiver knows of a problem."""
    return signature_of(problem) in receipt.problems.get(topic_of(problem), ())


def refresh(receipt: Receipt, seen: Sightings) -> Receipt:
    """Return a receipt without the problems that have ended. Topics stay until they are called resolved."""
    problems = {
        topic: frozenset(each for each in signatures if not seen.has_ended(topic, each))
        for topic, signatures in receipt.problems.items()
    }
    if problems == receipt.problems:
        return receipt
    return replace(receipt, version=receipt.version + 1, problems=problems)


def recent_resolutions(receipt: Receipt, now: float) -> dict[str, float]:
    """Return the part of ``resolved_at`` that still indicates flapping."""
    return {
        topic: at
        for topic, at in receipt.resolved_at.items()
        if topic in receipt.problems or abs(now - at) < FLAPPING_SECONDS
    }


def after_failure(before: Receipt, planned: Receipt, error: str, now: float) -> Receipt:
    """Return the receipt of a receiver that did not get a planned message."""
    missed = before.missed.union(planned.problems)
    return replace(
        before, version=planned.version, failures=before.failures + 1, failed_at=now, error=error, missed=missed
    )


def is_reminder_due(receipt: Receipt, now: float) -> bool:
    """Return whether a day has passed. A message from a clock that was far ahead does not silence reminders."""
    return abs(now - receipt.sent_at) >= REMINDER_SECONDS


def is_retry_due(receipt: Receipt, now: float) -> bool:
    """Return whether the delay after a failure is over. It doubles with each failure."""
    return abs(now - receipt.failed_at) >= min(10 * 2.0 ** min(receipt.failures, 10), _MAX_RETRY_SECONDS)
