"""
Decides whether a receiver is due a message. This module does no I/O.

A *problem* is a finding that needs action. It has a *topic*, the thing that it is about, and a *signature*, which
ignores the counts and times in its text. Each new signature is reported. A topic is resolved once it has no
problem, so a warning that turns into a failure is never called resolved.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs.jobs.notifications.messages import Message, status_message, topic_of
from callfs.jobs.notifications.receipts import Receipt
from callfs.storage.findings import Finding, Verdict, worst_first

ROUND_SECONDS = 30.0
REMINDER_SECONDS = 86400.0
FLAPPING_SECONDS = 1800.0
"""A problem that returns within this time is not reported as resolved again until it has been gone for as long."""
RESTART_SECONDS = 180.0
"""The time that jobs get after a start to raise their alarms again."""

_CONFIRM_SECONDS = 2 * ROUND_SECONDS / 3
_GONE_SECONDS = 1.5 * ROUND_SECONDS
_MAX_RETRY_SECONDS = 900.0


def signature_of(finding: Finding) -> str:
    """Return what distinguishes the problems of one topic: their gravity and their advice."""
    step = re.sub(r"[0-9.]+( [KMGT]?i?B\b)?", "", finding.next_step)
    return hashlib.sha256(ascii((finding.verdict.value, finding.alarm, step)).encode()).hexdigest()[:8]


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

    def add(self, findings: Sequence[Finding], seconds: float) -> None:
        """Record an assessment."""
        self.problems, self._seconds = worst_first(each for each in findings if each.needs_action), seconds
        for each in self.problems:
            self._first_seen.setdefault((topic_of(each), signature_of(each)), seconds)
            self._last_seen[topic_of(each)] = seconds
        self._first_seen = {
            key: at for key, at in self._first_seen.items() if seconds - self._last_seen[key[0]] < _GONE_SECONDS
        }

    def is_confirmed(self, problem: Finding) -> bool:
        """Return whether a current problem has outlasted a round, which an election or a restart does not."""
        return self._seconds - self._first_seen[topic_of(problem), signature_of(problem)] >= _CONFIRM_SECONDS

    def is_gone(self, topic: str, is_flapping: bool) -> bool:
        """Return whether a topic has been without a problem for long enough."""
        if any(each.verdict is Verdict.UNKNOWN for each in self.problems):
            return False  # the check that would find it may not have run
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

    :param name: the subject of the finding about this receiver's own failures, which only others are told.
    :param is_urgent: whether to wait neither for a confirmation nor for the time of a retry.
    """
    problems = [each for each in seen.problems if each.subject != name]
    current: dict[str, frozenset[str]] = {}
    for each in problems:
        current[topic_of(each)] = current.get(topic_of(each), frozenset()) | {signature_of(each)}
    told = receipt.problems
    new = [each for each in problems if signature_of(each) not in told.get(topic_of(each), ())]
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
    resolved_at = {
        topic: at for topic, at in receipt.resolved_at.items() if topic in told or abs(now - at) < FLAPPING_SECONDS
    }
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
