"""Fetches the report of ``GET /v1/status``, and turns it into text."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from callfs.cli.output import optional_size, table
from callfs.cli.polling import poll
from callfs.client import ApiError, CallFSError, Client
from callfs.storage.finding_codes import SUMMARIES, Code, Kind, Verdict, about

_SETTLE_SECONDS = 3


def settled(fetch: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Fetch the status. Wait briefly if it is incomplete, which is normal just after a start."""

    def is_complete(report: dict[str, Any]) -> bool:
        return not any(each["code"] == Code.ASSESSMENT_INCOMPLETE for each in report["findings"])

    return report if is_complete(report := fetch()) else poll(fetch, is_complete, _SETTLE_SECONDS)


def fetch_report(client: Client) -> dict[str, Any]:
    """Return a server's report, with its nodes if they can be listed."""
    report = settled(client.status)
    kinds = {each["subject_kind"] for each in report["findings"]}
    if Kind.OTHER_NODES not in kinds:  # the store cannot list them
        with suppress(CallFSError):
            report["nodes"] = client.nodes()
    return report


def upgrade_step(error: CallFSError) -> str | None:
    """Return the next step if a node gave no report because it waits for the upgrade of others."""
    nodes = error.details.get("waiting_for") if isinstance(error, ApiError) else None
    if not nodes:
        return None
    return f"upgrade CallFS on {', '.join(nodes)}; this node starts by itself once enough of them are upgraded"


def unreachable_report(reason: str, next_step: str) -> dict[str, Any]:
    """Return the report for a server that gave none, as an ``Assessment`` would without needing msgspec."""
    finding = {
        "severity": "unknown",
        "code": Code.DAEMON_UNREACHABLE,
        "subject": about(Kind.SERVER).label,
        "subject_kind": Kind.SERVER,
        "subject_name": None,
        "node": None,
        "text": reason,
        "next_step": next_step,
        "alarm": None,
        "advisory": False,
        "needs_action": True,
    }
    return {
        "verdict": Verdict.UNKNOWN,
        "summary": SUMMARIES[Verdict.UNKNOWN],
        "backed_up": False,
        "needs_action": True,
        "instance_id": None,
        "checked_at": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}",
        "last_backup_at": None,
        "findings": [finding],
    }


def subject_of(finding: Mapping[str, Any]) -> str:
    """Return the subject of a finding of ``GET /v1/status``, with its node."""
    return ": ".join(filter(None, (finding["node"], finding["subject"])))


def render(report: dict[str, Any]) -> Iterator[str]:
    """Yield the lines of a report."""
    yield from (f"{report['verdict']}: {report['summary']}", "")
    if report["nodes"]:
        names = ("instance_id", "zone", "state", "role", "version")
        rows = [
            [*(each[name] or "-" for name in names), optional_size(each["free_bytes"])] for each in report["nodes"]
        ]
        yield from (*table(("NODE", "ZONE", "STATE", "ROLE", "VERSION", "FREE"), rows, right=(5,)), "")
    for each in report["findings"]:
        if each["severity"] != "ok":
            yield f"{each['severity']:<9}{subject_of(each)}: {each['text']}"
            if each["next_step"]:
                yield f"{'':<9}Next step: {each['next_step']}"
    yield from ("", "Action is needed." if report["needs_action"] else "No action is needed.")
