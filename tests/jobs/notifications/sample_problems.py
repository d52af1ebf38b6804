"""
Problems from the real checks, above all those whose advice is computed.

``tests/data/notifications-0.5.0.jsonl`` has the same problems and their receipts, as version 0.5.0 produced them.
"""

from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from callfs.jobs.health import acme, backups, offsite, redundancy, store, sync_targets
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.notifications.notifier import startup_problem
from callfs.jobs.notifications.receipts import Receipt
from callfs.jobs.notifications.rules import Sightings, plan
from callfs.metadata.sync_targets import SyncTarget
from callfs.model import Instance
from callfs.storage.findings import Finding, Gap

NOW = 10**15


def sample_problems() -> Iterator[Finding]:
    """Yield the problems in the order of the recording."""
    yield startup_problem("b", "it cannot start")
    node = Instance("node-2", "disk", "http://b:1", last_seen_at=0)
    yield store.unreachable(node, "silent")
    yield store.unreachable(Instance("pod", None, "http://c", last_seen_at=0), "silent")
    yield from (store.rejects_secret(node, "401"), store.check_clock(node, 9), store.check_responding(node, 0, NOW))

    yield from redundancy.check_files(dict.fromkeys(redundancy.FILE_PROBLEMS, 1), ())
    files = dict.fromkeys(redundancy.FILE_PROBLEMS, 0) | {"at_risk": 2}
    for state, free in product(("up", "down"), (None, 0)):
        nodes = [{"instance_id": name, "state": "up", "free_bytes": free} for name in "ab"]
        nodes.append({"instance_id": "c", "state": state, "free_bytes": None})
        yield from redundancy.explain_files({"nodes": nodes, "files": files})
    yield from redundancy.check_capacity({"nodes": nodes[:1], "raft": {"critical_zones": ["z"]}})
    yield from redundancy.check_gaps([Gap("an upgrade")])
    yield from redundancy.check_quorum("abc", "a", False)

    backup = LastBackup(at=NOW, store_id="", scope="cluster", destination="/b/1")
    for disks, records in product(("a", "ab"), ([], [backup])):
        yield backups.check_backups(dict.fromkeys(disks, records), disks, NOW, 60, True)[0]
    changes: list[dict[str, Any]] = [{"at": 1}, {"failure": "x"}]
    for change in [*changes, {"failure": "x", "remedy": "free 2 GiB"}, {"shortage": ("x", "prune")}]:
        yield backups.check_backups({"a": [replace(backup, **change)]}, "a", NOW, 60, False)[0]
    changes += [{"at": 2 * NOW}, {"is_damaged": True}]
    for record in [None, *(offsite.OffsiteRecord(repository="/r", since=0, **each) for each in changes)]:
        yield replace(offsite.describe(Path("/data/.offsite-backup-0a1b2c3d"), record, NOW, 60), node="b")

    for reason in acme.Reason:
        attempts = acme.Attempts("", failure=acme.Failure(reason, "x", 0))
        yield acme.describe(acme.AcmeState(acme.Request("", frozenset()), None, attempts), 0)
    for needs_action in (False, True):
        fields: dict[str, Any] = dict.fromkeys(SyncTarget.__struct_fields__, 1) | {"needs_action": needs_action}
        yield sync_targets.describe("/copy", SyncTarget(**fields), NOW)


def receipt_after(problem: Finding) -> Receipt:
    """Return the receipt of a receiver that was told of one problem."""
    seen = Sightings(0)
    seen.add([problem], 0)
    planned = plan(Receipt(), seen, 0, "http://a", "", True)
    assert planned is not None
    return planned.receipt
