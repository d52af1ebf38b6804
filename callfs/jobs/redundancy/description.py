"""The JSON form of a redundancy status and of the nodes."""

from typing import Any

from callfs.jobs.redundancy.status import Status
from callfs.storage.placement.assessment import FINDINGS, Condition
from callfs.storage.placement.cluster import Cluster, NodeState


def describe(status: Status, has_single_copies: bool = False) -> dict[str, Any]:
    """Return a status as JSON. The number of single copies is null unless they were counted."""
    survey, cluster, quorum = status.survey, status.survey.cluster, status.survey.quorum
    files, coded, gaps = status.files(), status.files(only_coded=True), survey.gaps()
    counts: dict[str, int | None] = {each.value: files[each] for each in Condition}
    raft = quorum and {
        "voters": len(quorum.voters),
        "available": sum(quorum.voters.values()),
        "tolerance": max(0, quorum.tolerance(cluster)),
        "critical_zones": quorum.critical_zones(cluster),
    }
    return {
        "state": "incomplete" if gaps else "degraded" if status.has_findings else "ok",
        "zones": cluster.topology.zone_count,
        "target": survey.target,
        "files": counts if has_single_copies else counts | {Condition.SINGLE_COPY.value: None},
        "coded_files": {each.value: coded[each] for each in FINDINGS},
        "coded_files_pending": sum(count for each, count in status.counted if each.is_coded and each.is_pending),
        "cluster_findings": [each.text for each in status.cluster_findings()],
        "incomplete": [gap.text for gap in gaps],
        "raft": raft,
        "nodes": describe_nodes(cluster),
    }


def describe_nodes(cluster: Cluster) -> list[dict[str, Any]]:
    """Return the state, zone and space of each node."""
    return [
        {"instance_id": name, "state": _state(node), **describe_disk(cluster, name)}
        for name, node in sorted(cluster.nodes.items())
    ]


def _state(node: NodeState) -> str:
    if not node.is_up:
        return "down"
    return "checking" if not node.report.is_checked else "draining" if node.is_draining else "up"


def describe_disk(cluster: Cluster, node: str) -> dict[str, Any]:
    """Return a node's zone and its space at the last heartbeat. The values are null if it has no disk."""
    report = cluster.nodes[node].report if node in cluster.nodes else None
    is_measured = report is not None and report.free_bytes is not None
    return {
        "zone": cluster.topology.zones.get(node),
        "free_bytes": report and report.free_bytes,
        "used_bytes": report.used_bytes if report and is_measured else None,
    } | ({"reclaimable_bytes": report.reclaimable_bytes} if report and report.reclaimable_bytes else {})
