"""Fetches the redundancy status from a daemon, and turns it into text."""

from collections.abc import Mapping
from typing import Any

from callfs.cli.output import count_text, optional_size, table
from callfs.cli.status_report import subject_of
from callfs.client.daemon import DaemonClient
from callfs.config.schema import Config
from callfs.jobs.health.redundancy import (
    DATABASES,
    check_files,
    check_gaps,
    check_metadata,
    check_topology,
    disk_count,
)
from callfs.storage.findings import Gap

ROUTES = "/v1/internal/redundancy"

OTHER_CONDITIONS = {"moving": "waiting to be moved", "single_copy": "stored without redundancy, as intended"}


def fetch_status(client: DaemonClient, count_single_copies: bool = False) -> Any:
    """Return the daemon's assessment of the cluster."""
    return client.post(f"{ROUTES}/status", {"count_single_copies": count_single_copies})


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


def file_findings(counts: Mapping[str, int], status: Any) -> list[str]:
    """Return a line for each problem that some files have."""
    return [each.text for each in check_files(counts, status["nodes"])]


def gaps(status: Any) -> list[str]:
    """Return a line for each reason why the assessment is incomplete."""
    return [each.text for each in check_gaps(map(Gap, status["incomplete"]))]


def all_findings(status: Any) -> list[str]:
    """Return a line for everything that keeps the status from being ``ok``."""
    return [*file_findings(status["files"], status), *status["cluster_findings"], *gaps(status)]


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
    if file_findings(files, status):
        lines.append("Run 'callfs redundancy list' for the paths, and 'callfs replication status' for the repairs.")
    if status["state"] == "ok":
        lines.append("No damage is known." if disk_count(status) == 1 else "Every file meets its target.")
    return lines
