"""The OpenAPI operations and schemas of the cluster's health and nodes."""

from __future__ import annotations

from callfs.storage.findings import SUMMARIES
from callfs.web.openapi.operations import Operation
from callfs.web.openapi.schemas import Schema, integer, json_content, object_schema, ref, text

_TEXT_OR_NULL = ["string", "null"]
_INTEGER_OR_NULL = ["integer", "null"]

STATUS_SCHEMAS: dict[str, Schema] = {
    "Finding": object_schema(
        {
            "severity": text(
                "unknown if the check could not be completed.",
                enum=["critical", "unknown", "warning", "info", "ok"],
            ),
            "subject": text("The thing that was checked."),
            "node": text("The node that ran a check on itself, or null for the cluster.", type=_TEXT_OR_NULL),
            "text": text("What was found. It is empty if the severity is ok."),
            "next_step": text("What to do, if anything.", type=_TEXT_OR_NULL),
            "alarm": text("Its name in the metric callfs_alarm, if it has one.", type=_TEXT_OR_NULL),
            "advisory": {"type": "boolean", "description": "Whether callfs doctor succeeds in spite of it."},
        }
    ),
    "Status": object_schema(
        {
            "verdict": text(
                " ".join(f"{verdict}: {summary}" for verdict, summary in SUMMARIES.items()),
                enum=[verdict.value for verdict in SUMMARIES],
            ),
            "summary": text("The verdict as a sentence."),
            "instance_id": text("The node that collected the findings."),
            "checked_at": text(format="date-time"),
            "needs_action": {"type": "boolean", "description": "Whether callfs status exits with status 1."},
            "last_backup_at": text(
                "The last verified backup of the whole store.", type=_TEXT_OR_NULL, format="date-time"
            ),
            "findings": {"type": "array", "items": ref("Finding"), "description": "Worst first."},
        }
    ),
    "Node": object_schema(
        {
            "instance_id": text(),
            "url": text("The URL at which its peers reach it."),
            "state": text(
                "checking while it compares its disk with the metadata after a start.",
                enum=["up", "down", "draining", "checking"],
            ),
            "zone": text("null if it has no disk.", type=_TEXT_OR_NULL),
            "free_bytes": integer("The space for uploads at its last heartbeat, if known.", type=_INTEGER_OR_NULL),
            "used_bytes": integer("The used space on its disk at that time, if known.", type=_INTEGER_OR_NULL),
            "reclaimable_bytes": integer("The space that an early purge of the history would free."),
            "last_seen_at": text("The time of its last heartbeat.", format="date-time"),
            "version": text("null if it is down or too old to report it.", type=_TEXT_OR_NULL),
            "role": text(
                "null if it is not a Raft member.", type=_TEXT_OR_NULL, enum=["leader", "follower", "learner", None]
            ),
        }
    ),
}

_NODES = object_schema({"nodes": {"type": "array", "items": ref("Node")}})

STATUS_OPERATIONS: dict[tuple[str, str], Operation] = {
    ("/v1/status", "GET"): Operation(
        id="readStatus",
        tag="system",
        summary="Check whether the data is safe, for administrators only",
        description="Assesses the redundancy and runs the checks of callfs doctor on every node. This takes "
        "at most 20 seconds. The status is 200 whatever the verdict is.",
        results={"200": ("The verdict and the findings.", json_content(ref("Status")))},
        errors=("403",),
    ),
    ("/v1/nodes", "GET"): Operation(
        id="listNodes",
        tag="system",
        summary="Probe and list the nodes, for administrators only",
        results={"200": ("The nodes, sorted by ID.", json_content(_NODES))},
        errors=("403",),
    ),
}
