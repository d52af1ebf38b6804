"""What is stored under which key, as ``callfs encryption status`` and ``rewrite`` report it."""

from collections.abc import Iterator
from typing import Any

from callfs.cli.encryption.nodes import ROUTES, Post, visit_nodes
from callfs.cli.output import size_text, table
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.jobs.encryption.survey import MAX_GARBAGE, Leftovers
from callfs.runtime.quantities import count_text
from callfs.storage.findings import time_text

Usage = dict[str, Any]
"""The fields of :class:`callfs.jobs.encryption.survey.KeyUsage`."""


def count_usage(client: DaemonClient) -> list[Usage]:
    """Count all blobs, by key and location."""
    totals: dict[tuple[int, str], Usage] = {}
    after: str | None = ""
    while after is not None:
        page = client.post(f"{ROUTES}/usage", {"after": after})
        for each in page["usage"]:
            before = totals.get(group := (each["key"], each["location"]), {"blobs": 0, "bytes": 0})
            totals[group] = each | {name: before[name] + each[name] for name in ("blobs", "bytes")}
        after = page["after"]
    return [totals[group] for group in sorted(totals)]


def count_leftovers(config: Config, client: DaemonClient) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the outdated content that belongs to no file, and the error for each location that was not checked."""
    responses, errors = visit_nodes(config, client, lambda post: _leftovers_in("localfs", post))
    found = {f"on node {name}": each for name, each in responses.items()}
    unchecked = {f"node {name}": str(error) for name, error in errors.items()}
    try:
        found["in the bucket"] = _leftovers_in("s3", client.post)
    except DaemonFailure as failure:
        unchecked["the bucket"] = str(failure)
    return [{"location": where} | each for where, each in found.items() if any(each.values())], unchecked


def _leftovers_in(backend: str, post: Post) -> dict[str, Any]:
    response, orphans = post(f"{ROUTES}/leftovers", {"backend": backend}), 0
    after: str | None = ""
    while after is not None:
        page = post(f"{ROUTES}/orphans", {"backend": backend, "after": after})
        orphans, after = orphans + page["count"], page["after"]
    return {name: response[name] for name in Leftovers.__struct_fields__} | {"orphans": orphans}


def state_line(state: dict[str, Any]) -> str:
    """Describe how new content is stored."""
    if not state["active"]:
        return "Encryption is off: new content is stored as plaintext."
    scope = "in the bucket and in backups, but not on the disks" if state["except_disks"] else "everywhere"
    fingerprint = state["fingerprints"][str(state["active"])]
    return f"New content is encrypted {scope}, with key {state['active']} (fingerprint {fingerprint})."


def usage_lines(usage: list[Usage]) -> list[str]:
    """Return the table of the blobs under each key."""
    rows = [
        (
            str(each["key"] or "none"),
            each["location"],
            str(each["blobs"]),
            size_text(each["bytes"]),
            "needs rewriting" if each["is_outdated"] else "current",
        )
        for each in usage
    ]
    return table(("KEY", "LOCATION", "BLOBS", "SIZE", "STATE"), rows, right=(2, 3)) if rows else []


def leftover_lines(leftovers: list[dict[str, Any]]) -> Iterator[str]:
    """Describe the content that stays as it was stored before the last change of the key."""
    for each in leftovers:
        start = f"Not converted {each['location']}:"
        if count := each["garbage"]:
            amount = f"{'at least ' * (count == MAX_GARBAGE)}{count_text(count, 'replaced or deleted blob')}"
            yield f"{start} {amount}, to be deleted after {time_text(each['garbage_until'])}."
        if count := each["orphans"]:
            yield f"{start} {count_text(count, 'unreferenced blob')}; run callfs fsck for details."
        if count := each["quarantined"]:
            yield f"{start} {count_text(count, 'quarantined blob')}, until the orphan sweep empties the quarantine."
        if count := each["uploads"]:
            yield f"{start} {count_text(count, 'unfinished upload')}, until completion or expiry."
