"""The result of a health check, and the verdict that follows from all results."""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from callfs.runtime.quantities import count_text
from callfs.storage.finding_codes import SUMMARIES, Code, Subject
from callfs.storage.finding_codes import Verdict as Verdict

PLANNED = "planned"
"""The variant of a problem that follows from a planned change. It needs no action, but is not resolved either."""

IN_PROGRESS = "in_progress"
"""The variant of an incomplete assessment that ends without help."""

_SEVERITIES = {
    Verdict.UNAVAILABLE: "critical",
    Verdict.AT_RISK: "critical",
    Verdict.UNKNOWN: "unknown",
    Verdict.NO_REDUNDANCY: "warning",
    Verdict.NEEDS_ATTENTION: "warning",
    Verdict.CONTENT_SAFE: "info",
}


class Gap(NamedTuple):
    """
    A reason why an assessment of the redundancy may miss problems.

    :param is_in_progress: whether it ends without help.
    """

    text: str
    is_in_progress: bool = False


class Finding(msgspec.Struct, frozen=True):
    """
    The result of one check. Logic uses its code and its subject, so its texts can be reworded freely.

    :param code: the condition that was found.
    :param subject: the thing that was checked.
    :param text: what was found, or an empty string if the check passed and there is nothing to add.
    :param next_step: what the operator should do, if anything.
    :param verdict: the best verdict that is possible with this finding.
    :param node: the node that the finding is about, or ``None`` for the whole cluster.
    :param alarm: the problem's stable name in the metric ``callfs_alarm``, if it has one.
    :param is_advisory: whether the node works as it was set up, as with a single disk. ``callfs doctor`` then
        succeeds. Unless the finding is also an alarm, it needs no action.
    :param details: the facts of the text as stable fields, for the few findings that programs act on.
    :param variant: a stable name for the cause, if one code has several with different remedies. A change of the
        variant is notified.
    """

    code: Code
    subject: Subject
    text: str = ""
    next_step: str = ""
    verdict: Verdict = Verdict.SAFE
    node: str | None = None
    alarm: str = ""
    is_advisory: bool = False
    details: dict[str, str | None] | None = None
    variant: str = ""

    @property
    def needs_action(self) -> bool:
        """Whether the finding makes ``callfs status`` fail, and fires an alert."""
        return bool(self.alarm) or (self.is_problem and not self.is_advisory)

    @property
    def is_problem(self) -> bool:
        """Whether the finding rules out the verdict "safe"."""
        return self.verdict is not Verdict.SAFE

    @property
    def severity(self) -> str:
        """One of ``critical``, ``unknown``, ``warning``, ``info`` and ``ok``."""
        if self.verdict is Verdict.NO_REDUNDANCY and self.is_advisory and not self.next_step:
            return "info"  # a backup makes up for it
        return _SEVERITIES.get(self.verdict, "info" if self.text else "ok")

    @property
    def line(self) -> str:
        """The text and the next step, as the commands print them."""
        return "; ".join(filter(None, (self.text, self.next_step)))

    def as_planned(self, reason: str) -> Finding:
        """Return this finding with the same verdict, but with the reason why it needs no action."""
        return replace(self, next_step=f"wait: {reason}", alarm="", is_advisory=True, variant=PLANNED)

    def identity_json(self) -> dict[str, Any]:
        """Return the code and the subject as fields of a JSON report."""
        kind, name, label = self.subject
        return {"code": self.code, "subject": label, "subject_kind": kind, "subject_name": name or None}


def warning(code: Code, subject: Subject, text: str, next_step: str = "", variant: str = "") -> Finding:
    """Return a problem that does not reduce the redundancy of stored data."""
    return Finding(code, subject, text, next_step, Verdict.NEEDS_ATTENTION, variant=variant)


def limitation(code: Code, subject: Subject, text: str, next_step: str) -> Finding:
    """Return a lack of redundancy that the operator has chosen."""
    return Finding(code, subject, text, next_step, Verdict.NO_REDUNDANCY, is_advisory=True)


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings by their verdict. Checks that passed without a remark come last."""
    return sorted(findings, key=lambda each: (list(Verdict).index(each.verdict), not each.text))


def verdict_of(findings: Iterable[Finding]) -> Verdict:
    """Return the worst verdict of the findings. Without any finding, nothing is known."""
    return next((each.verdict for each in worst_first(findings)), Verdict.UNKNOWN)


def time_text(at: int) -> str:
    """Format a timestamp for the text of a finding."""
    return f"{datetime.fromtimestamp(at / 1e6, UTC):%Y-%m-%d %H:%M} UTC"


def age_text(age: int) -> str:
    """Format the age of a backup, which is in microseconds."""
    hours = age // 3_600_000_000
    if hours < 1:
        return "less than an hour"
    if hours < 72:
        return count_text(hours, "hour")
    return f"{hours // 24} days"


def _rfc3339(at: int) -> str:
    return f"{datetime.fromtimestamp(at / 1e6, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"


class Assessment(msgspec.Struct, frozen=True):
    """
    The result of all checks.

    :param instance_id: the node that collected the findings, if any.
    :param backup_at: the time of the last verified backup that covers the whole store.
    :param protected_at: the same for backups on another disk, unless the last one is overdue.
    """

    instance_id: str | None
    at: int
    findings: list[Finding]
    backup_at: int | None = None
    protected_at: int | None = None

    @property
    def needs_action(self) -> bool:
        """Whether the operator should do something."""
        return any(each.needs_action for each in self.findings)

    def as_json(self) -> dict[str, Any]:
        """Return the body of ``GET /v1/status``."""
        verdict = verdict_of(self.findings)
        summary, is_backed_up = SUMMARIES[verdict], False
        if verdict is Verdict.NO_REDUNDANCY and self.protected_at is not None:
            is_backed_up = True
            summary = (
                f"Backed up {age_text(self.at - self.protected_at)} ago. No damage is known. A disk failure would "
                "cost the changes since then, and the time for a restore."
            )
        return {
            "verdict": verdict,
            "summary": summary,
            "backed_up": is_backed_up,
            "needs_action": self.needs_action,
            "instance_id": self.instance_id,
            "checked_at": _rfc3339(self.at),
            "last_backup_at": None if self.backup_at is None else _rfc3339(self.backup_at),
            "findings": [
                {
                    "severity": each.severity,
                    **each.identity_json(),
                    "node": each.node,
                    "text": each.text,
                    "next_step": each.next_step or None,
                    "alarm": each.alarm or None,
                    "advisory": each.is_advisory,
                    "needs_action": each.needs_action,
                    **({} if each.details is None else {"details": each.details}),
                }
                for each in worst_first(self.findings)
            ],
        }
