"""Fetches the redundancy status from a daemon, and turns it into text."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from callfs.cli.output import count_text, size_text, table
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config

T = TypeVar("T")

ROUTES = "/v1/internal/redundancy"
POLL_SECONDS = 0.5

FINDINGS = {
    "lost": ("lost", "restore from a backup or remove"),
    "unreadable": ("unreadable", "start the nodes that are down"),
    "at_risk": ("at risk", "one more failure can destroy data"),
    "below_target": ("below target", "fewer failures are tolerated than the policy asks for"),
    "unprotected": (
        "unprotected",
        "no policy sets survive; run 'callfs policy set / --survive 1', or --survive 0 to accept single copies",
    ),
    "damaged": ("damaged", "a copy or shard is corrupt or missing, and awaits replacement"),
    "missing_replica": ("without a replica", "the copy on ha.replica_backend does not exist yet"),
}
"""The name and explanation of each condition that is a problem."""
OTHER_CONDITIONS = {"moving": "waiting to be moved", "single_copy": "stored without redundancy, as intended"}

_SHARED_STORES = {"postgres": "PostgreSQL", "redis": "Redis"}


def fetch_status(client: DaemonClient, count_single_copies: bool = False) -> Any:
    """Return the daemon's assessment of the cluster."""
    try:
        return client.post(f"{ROUTES}/status", {"count_single_copies": count_single_copies})
    except DaemonFailure as failure:
        if failure.code == "NOT_FOUND":
            raise DaemonFailure(f"the daemon at {client.url} is too old to assess redundancy; upgrade it") from None
        raise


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
    return [
        f"{count_text(counts[condition], 'file')} {name}: {explanation}"
        for condition, (name, explanation) in FINDINGS.items()
        if counts[condition]
    ]


def gaps(status: Any) -> list[str]:
    """Return a line for each reason why the assessment is incomplete."""
    return [f"incomplete: {reason}" for reason in status["incomplete"]]


def all_findings(status: Any) -> list[str]:
    """Return a line for everything that keeps the status from being ``ok``."""
    return [*file_findings(status["files"]), *status["cluster_findings"], *gaps(status)]


def optional_size(size: int | None) -> str:
    """Format a size that may be unknown."""
    return "-" if size is None else size_text(size)


def render(status: Any, config: Config) -> list[str]:
    """Return the output of ``callfs redundancy status``."""
    nodes, files, raft = status["nodes"], status["files"], status["raft"]
    rows = [
        (each["instance_id"], each["zone"] or "-", each["state"], optional_size(each["free_bytes"]))
        for each in nodes
    ]
    lines = [*table(("NODE", "ZONE", "STATE", "FREE"), rows, right=(3,)), ""]
    disks = sum(each["zone"] is not None for each in nodes)
    if disks == 1:
        lines.append("There is one disk. A file that is not in S3 has one copy and does not survive its loss.")
    elif status["zones"] == 1:
        lines.append("All nodes are in one zone, so files are not replicated between them.")
    if raft:
        lines.append(
            f"Raft: {raft['available']} of {raft['voters']} voters available, tolerance {raft['tolerance']}."
        )
    elif database := _SHARED_STORES.get(config.metadata_store.type):
        lines.append(f"The metadata in {database} is not assessed; replicate and back up the database separately.")
    lines += [
        f"{count_text(files[name], 'file')} {text}." for name, text in OTHER_CONDITIONS.items() if files[name]
    ]
    lines += [f"FINDING {line}" for line in all_findings(status)]
    if file_findings(files):
        lines.append("Run 'callfs redundancy list' for the paths, and 'callfs replication status' for the repairs.")
    if status["state"] == "ok":
        lines.append("No damage is known." if disks == 1 else "Every file meets its target.")
    return lines
