"""Fetches the redundancy status from a daemon, and turns it into text."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from callfs.cli.output import count_text, size_text, table
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.jobs.health.redundancy import (
    DATABASES,
    check_files,
    check_gaps,
    check_metadata,
    check_topology,
    disk_count,
)

T = TypeVar("T")

ROUTES = "/v1/internal/redundancy"
POLL_SECONDS = 0.5

OTHER_CONDITIONS = {"moving": "waiting to be moved", "single_copy": "stored without redundancy, as intended"}


def fetch_status(client: DaemonClient, count_single_copies: bool = False) -> Any:
    """Return the daemon's assessment of the cluster."""
    try:
        return client.post(f"{ROUTES}/status", {"count_single_copies": count_single_copies})
    except DaemonFailure as failure:
        if failure.code == "NOT_FOUND":
            raise DaemonFailure(f"the daemon at {client.url} is too old to assess redundancy; upgrade it") from None
        raise


def with_alarms(client: DaemonClient, status: Any) -> Any:
    """Add the critical alarms of ``callfs status``, such as a degraded array, to a status that would be ``ok``."""
    if status["state"] != "ok":
        return status
    alarms = [
        f"{subject_of(each)}: {each['text']}"
        for each in client.get("/v1/status")["findings"]
        if each.get("alarm") and each["severity"] == "critical" and not each["advisory"]
    ]
    return status | {"state": "degraded", "cluster_findings": alarms} if alarms else status


def subject_of(finding: Mapping[str, Any]) -> str:
    """Return the subject of a finding of ``GET /v1/status``, with its node."""
    return ": ".join(filter(None, (finding["node"], finding["subject"])))


def poll(fetch: Callable[[], T], is_done: Callable[[T], object], seconds: float) -> T:
    """Call ``fetch`` until ``is_done`` accepts its result or the time is up. Only the last failure is raised."""
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        try:
            result = fetch()
            if is_done(result) or time.monotonic() >= deadline:
                return result
        except DaemonFailure as failure:
            if (
                failure.code in ("NOT_FOUND", "BAD_REQUEST", "AUTHENTICATION_FAILED")
                or time.monotonic() >= deadline
            ):
                raise
        now = time.monotonic()
        time.sleep(max(0, min(max(POLL_SECONDS, now - began), deadline - now)))


def file_findings(counts: Mapping[str, int]) -> list[str]:
    """Return a line for each problem that some files have."""
    return [each.text for each in check_files(counts)]


def gaps(status: Any) -> list[str]:
    """Return a line for each reason why the assessment is incomplete."""
    return [each.text for each in check_gaps(status)]


def all_findings(status: Any) -> list[str]:
    """Return a line for everything that keeps the status from being ``ok``."""
    return [*file_findings(status["files"]), *status["cluster_findings"], *gaps(status)]


def optional_size(size: int | None) -> str:
    """Format a size that may be unknown."""
    return "-" if size is None else size_text(size)


def render(status: Any, config: Config) -> list[str]:
    """Return the output of ``callfs redundancy status``."""
    nodes, files = status["nodes"], status["files"]
    rows = [
        (each["instance_id"], each["zone"] or "-", each["state"], optional_size(each["free_bytes"]))
        for each in nodes
    ]
    lines = [*table(("NODE", "ZONE", "STATE", "FREE"), rows, right=(3,)), ""]
    lines += [each.text for each in check_topology(status)]
    if status["raft"] or config.metadata_store.type in DATABASES:
        lines.append(check_metadata(status, config.metadata_store.type).text)
    lines += [
        f"{count_text(files[name], 'file')} {text}." for name, text in OTHER_CONDITIONS.items() if files[name]
    ]
    lines += [f"FINDING {line}" for line in all_findings(status)]
    if file_findings(files):
        lines.append("Run 'callfs redundancy list' for the paths, and 'callfs replication status' for the repairs.")
    if status["state"] == "ok":
        lines.append("No damage is known." if disk_count(status) == 1 else "Every file meets its target.")
    return lines
