"""
The findings of a redundancy assessment.

The input is the JSON form from :mod:`callfs.jobs.redundancy.description`, because the commands receive only that.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from callfs.errors import EMPTYING_DESTROYS
from callfs.runtime.quantities import count_text
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import IN_PROGRESS, Finding, Gap, Verdict, limitation, warning

SUBJECT = about(Kind.REDUNDANCY)


class FileProblem(NamedTuple):
    """The description of a condition that is a problem."""

    code: Code
    name: str
    explanation: str
    verdict: Verdict
    next_step: str


_REPAIR = "run callfs replication status to follow the automatic repair, which needs free space in another zone"

FILE_PROBLEMS = {
    "lost": FileProblem(
        Code.FILES_LOST,
        "lost",
        "restore from a backup or remove",
        Verdict.UNAVAILABLE,
        "run callfs repair, which takes the content from the backups and names any files that they lack",
    ),
    "unreadable": FileProblem(
        Code.FILES_UNREADABLE,
        "unreadable",
        "start the nodes that are down",
        Verdict.UNAVAILABLE,
        "run callfs redundancy list --condition unreadable for the paths and their nodes, and start those",
    ),
    "at_risk": FileProblem(
        Code.FILES_AT_RISK, "at risk", "one more failure can destroy data", Verdict.AT_RISK, _REPAIR
    ),
    "below_target": FileProblem(
        Code.FILES_BELOW_TARGET,
        "below target",
        "fewer failures are tolerated than the policy asks for",
        Verdict.AT_RISK,
        _REPAIR,
    ),
    "unprotected": FileProblem(
        Code.FILES_UNPROTECTED,
        "unprotected",
        "no policy sets survive; run 'callfs policy set / --survive 1', or --survive 0 to accept single copies",
        Verdict.AT_RISK,
        "set survive in the policy of /; existing files are then replicated in the background",
    ),
    "damaged": FileProblem(
        Code.FILES_DAMAGED,
        "damaged",
        "a copy or shard is corrupt or missing, and awaits replacement",
        Verdict.AT_RISK,
        "run callfs replication status to follow the automatic repair, and check the kernel log for disk errors",
    ),
    "missing_replica": FileProblem(
        Code.FILES_MISSING_REPLICA,
        "without a replica",
        "the copy on ha.replica_backend does not exist yet",
        Verdict.AT_RISK,
        "run callfs replication status to follow the replication",
    ),
}

DATABASES = {"postgres": "PostgreSQL", "redis": "Redis"}
_FULL_BYTES = 1 << 20

_SEPARATE_ZONES = "give the nodes different values of instance_discovery.zone"
_ADD_COPIES = "run callfs redundancy list --condition single_copy for the paths; set survive to 1"
_OLD_COPIES = (
    "Deleted files and old versions keep one copy until they expire or you run callfs trash empty PATH, "
    f"{EMPTYING_DESTROYS}"
)
_STEPS_WITH_BACKUP = {
    Code.SINGLE_DISK: "",
    Code.METADATA_SINGLE_COPY: "",
    Code.SINGLE_ZONE: _SEPARATE_ZONES,
    Code.FILES_SINGLE_COPY: f"{_ADD_COPIES}. {_OLD_COPIES}",
}


def check_files(counts: Mapping[str, int], nodes: Iterable[Mapping[str, Any]]) -> list[Finding]:
    """Return a finding for each problem that some files have, given the nodes of the same status."""
    problems, states = FILE_PROBLEMS, {each["state"] for each in nodes}
    if "checking" in states and "down" not in states:
        step = "wait until callfs redundancy status shows no node as checking"
        explanation = "a node is still checking its disk after its start"
        problems = problems | {
            "unreadable": problems["unreadable"]._replace(explanation=explanation, next_step=step)
        }
    return [
        Finding(
            each.code,
            SUBJECT,
            f"{count_text(count, 'file')} {each.name}: {each.explanation}",
            each.next_step,
            each.verdict,
        )
        for condition, each in problems.items()
        if (count := counts[condition])
    ]


def explain_files(status: Any) -> list[Finding]:
    """Like :func:`check_files`, but with advice that fits the state of the nodes."""
    is_down = any(each["state"] == "down" for each in status["nodes"])
    steps = ["start any nodes that are down"] if is_down else []
    if full := ", ".join(_full_nodes(status)):
        steps.append(f"free up space on {full} or add a node")
    step = "; ".join([*steps, _REPAIR])
    variant = f"{'down' if is_down else 'up'}:{full}"
    found, repaired = check_files(status["files"], status["nodes"]), (Code.FILES_AT_RISK, Code.FILES_BELOW_TARGET)
    return [replace(each, next_step=step, variant=variant) if each.code in repaired else each for each in found]


def _full_nodes(status: Any) -> list[str]:
    return [
        node["instance_id"]
        for node in status["nodes"]
        if node["state"] != "down"
        and node["free_bytes"] is not None
        and node["free_bytes"] + node.get("reclaimable_bytes", 0) < _FULL_BYTES
    ]


def check_gaps(gaps: Iterable[Gap]) -> list[Finding]:
    """Return a finding for each reason why the assessment is incomplete."""
    step = "check again when this is resolved; until then, the numbers of files may be too low"
    found = []
    for gap in gaps:
        text, variant = f"incomplete: {gap.text}", IN_PROGRESS if gap.is_in_progress else ""
        found.append(Finding(Code.ASSESSMENT_INCOMPLETE, SUBJECT, text, step, Verdict.UNKNOWN, variant=variant))
    return found


def is_in_progress(finding: Finding) -> bool:
    """Return whether a background job is ending a problem, and has all the nodes and the space that it needs."""
    if finding.code in (Code.FILES_AT_RISK, Code.FILES_BELOW_TARGET):
        return finding.variant == "up:"  # see explain_files
    return finding.variant == IN_PROGRESS


def check_capacity(status: Any) -> list[Finding]:
    """Return the full disks, and the zones that Raft depends on."""
    found = [
        warning(
            Code.DISK_FULL,
            about(Kind.DISK, node),
            "it is full and takes no new copies",
            "free up space or add a node",
        )
        for node in _full_nodes(status)
    ]
    if zones := status["raft"] and status["raft"]["critical_zones"]:
        text = f"losing zone {' or '.join(zones)} loses the majority"
        found.append(
            Finding(
                Code.RAFT_CRITICAL_ZONE,
                about(Kind.RAFT),
                text,
                "spread the voters over at least three zones",
                Verdict.NO_REDUNDANCY,
            )
        )
    return found


def disk_count(status: Any) -> int:
    """Return the number of nodes that have a disk."""
    return sum(each["zone"] is not None for each in status["nodes"])


def check_topology(status: Any) -> list[Finding]:
    """Return a finding if the cluster is too small to replicate files. The commands print it as a remark."""
    if disk_count(status) == 1:
        code = Code.SINGLE_DISK
        text = "There is one disk. A file that is not in S3 has one copy and does not survive its loss."
        step = "run callfs backup regularly, with a destination on another disk, or add nodes"
    elif status["zones"] == 1:
        code = Code.SINGLE_ZONE
        text = "All nodes are in one zone, so files are not replicated between them."
        step = f"{_SEPARATE_ZONES}, or run callfs backup regularly"
    else:
        return []
    return [limitation(code, SUBJECT, text, step)]


def single_copies() -> Finding:
    """Return the finding about files that have one copy on purpose."""
    text = "some files have one copy because their policy sets survive to 0; a disk failure loses them"
    step = f"{_ADD_COPIES}, or run callfs backup regularly. {_OLD_COPIES}"
    return limitation(Code.FILES_SINGLE_COPY, SUBJECT, text, step)


def check_metadata(status: Any, store_type: str) -> Finding:
    """Describe the redundancy of the metadata. The commands print it as a remark."""
    if raft := status["raft"]:
        text = f"Raft: {raft['available']} of {raft['voters']} voters available, tolerance {raft['tolerance']}."
        if raft["tolerance"]:
            return Finding(Code.OK, about(Kind.METADATA), text)
        return limitation(
            Code.RAFT_NO_TOLERANCE,
            about(Kind.METADATA),
            text,
            "keep three or more voters running in separate zones",
        )
    if database := DATABASES.get(store_type):
        text = f"The metadata in {database} is not assessed; replicate and back up the database separately."
        step = "verify the database's replication and backups, and run callfs doctor to check its settings"
        return Finding(
            Code.METADATA_NOT_ASSESSED, about(Kind.METADATA), text, step, Verdict.CONTENT_SAFE, is_advisory=True
        )
    text = "The metadata, which includes the content of small files, is in one SQLite database on one disk."
    step = "run callfs backup regularly, with a destination on another disk"
    return limitation(Code.METADATA_SINGLE_COPY, about(Kind.METADATA), text, step)


def with_backup(findings: list[Finding]) -> list[Finding]:
    """Return the findings of a store that has a recent backup, without the advice to make one."""
    return [replace(each, next_step=_STEPS_WITH_BACKUP.get(each.code, each.next_step)) for each in findings]


def check_quorum(voters: Collection[str], reached: Collection[str], has_leader: bool) -> list[Finding]:
    """Return a finding if a Raft member has no leader. ``reached`` includes the member itself."""
    if has_leader or not voters:
        return []
    absent = ", ".join(sorted(set(voters) - set(reached)))
    text = "the daemon is running, but the cluster has no quorum" + f"; it cannot reach {absent}" * bool(absent)
    step = "start or reconnect the other voters; run callfs cluster status for details"
    return [Finding(Code.RAFT_NO_QUORUM, about(Kind.RAFT), text, step, Verdict.UNKNOWN)]


def check_machines(
    zones: Mapping[str, str], machines: Mapping[str, str], survives: Callable[[Collection[str]], bool]
) -> list[Finding]:
    """
    Report the nodes that share a machine but not a zone.

    :param zones: the zone of each node that has a disk.
    :param machines: the machine of each node that has reported one.
    :param survives: returns whether the files and Raft's majority survive the loss of some nodes.
    """
    groups: dict[str, list[str]] = {}
    for node in sorted(zones.keys() & machines.keys()):
        groups.setdefault(machines[node], []).append(node)
    split = {", ".join(nodes): nodes for nodes in groups.values() if len({zones[each] for each in nodes}) > 1}
    if len(groups) == 1:  # one node per disk, where no choice of zones would be better
        return [
            Finding(
                Code.SINGLE_MACHINE, about(Kind.ZONES), f"{each} run on one machine, and do not survive its loss"
            )
            for each in split
        ]
    text = "run on one machine but are in different zones, so all copies of a file can be on that machine"
    step = "give them the same instance_discovery.zone, and restart them"
    found = []
    for names, nodes in split.items():
        finding = Finding(
            Code.SHARED_MACHINE, about(Kind.ZONES), f"{names} {text}", step, Verdict.AT_RISK, alarm="shared_machine"
        )
        found.append(
            replace(finding, verdict=Verdict.NEEDS_ATTENTION, is_advisory=True) if survives(nodes) else finding
        )
    return found
