"""
Marks the findings that follow from a planned change, and end without help. This module does no I/O.

Such a finding keeps its verdict, but needs no action. Each excuse has a time limit.
"""

from collections.abc import Collection, Sequence

from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.redundancy.safe_stop import Reservation
from callfs.jobs.redundancy.status import Survey
from callfs.storage.context import microseconds
from callfs.storage.finding_codes import Code
from callfs.storage.findings import Finding, time_text

CATCH_UP_SECONDS = 3 * 3600
"""The time that the timer gets after a start to make up for the backups that it has missed."""

_WITHOUT_A_NODE = (Code.FILES_AT_RISK, Code.FILES_BELOW_TARGET, Code.RAFT_BELOW_TARGET, Code.RAFT_CRITICAL_ZONE)


def is_catching_up(
    backups: Sequence[LastBackup], stopped_at: int | None, started_at: int, now: int, max_age_seconds: float
) -> bool:
    """Return whether a node has just started, and its scheduled backup is overdue only because it was off."""
    if stopped_at is None or not backups or not 0 <= now - started_at < microseconds(CATCH_UP_SECONDS):
        return False
    newest_at, max_age = max(each.at for each in backups), microseconds(max_age_seconds)
    if newest_at > stopped_at:  # the off-site backup follows the local one
        return started_at - stopped_at > max_age / 2
    return now - newest_at - (started_at - stopped_at) <= max_age


def excuse_catch_up(findings: list[Finding], nodes: Collection[str]) -> list[Finding]:
    """Excuse the overdue backups of the nodes for which :func:`is_catching_up` holds."""

    def is_excused(finding: Finding) -> bool:
        if finding.code is Code.BACKUP_OVERDUE:
            return bool(nodes)
        return finding.code is Code.OFFSITE_OVERDUE and finding.node in nodes

    reason = "the server was off, and the scheduled backup makes up for that"
    return [each.as_planned(reason) if is_excused(each) else each for each in findings]


def excuse_stop(findings: list[Finding], reservation: Reservation, survey: Survey, now: int) -> list[Finding]:
    """Excuse the absence of the node whose stop is reserved, unless another one is down too."""
    down = {node.id for node in survey.cluster.nodes.values() if not node.is_up}
    down.update(each.subject.name for each in findings if each.code is Code.NODE_UNREACHABLE)
    if survey.quorum is not None:
        down.update(node for node, is_up in survey.quorum.voters.items() if not is_up)
    if now >= reservation.expires_at or down != {reservation.node}:
        return findings
    reason = f"the stop of {reservation.node} is reserved until {time_text(reservation.expires_at)}"
    codes = (Code.NODE_UNREACHABLE, *_WITHOUT_A_NODE)
    return [each.as_planned(reason) if each.code in codes else each for each in findings]
