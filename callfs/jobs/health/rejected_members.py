"""
The Raft members that the leader rejects, because their disk was replaced or rolled back.

Such a node runs, but never becomes ready. Other checks therefore take it for a stopped one.
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from callfs.raft.types import Status
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

_NEEDS_NODES = (Code.RAFT_BELOW_TARGET, Code.FILES_UNREADABLE, Code.FILES_AT_RISK, Code.FILES_BELOW_TARGET)
_LOOKS_STOPPED = (Code.NODE_UNREACHABLE, Code.NODE_NO_HEARTBEAT)


def rejected(node_id: str, url: str) -> Finding:
    """Return the finding about a rejected member."""
    text = (
        "it does not count toward the quorum, because its disk has changed since it joined or it has lost "
        "acknowledged entries"
    )
    step = (
        f"stop {node_id}, run callfs cluster remove {node_id} on another node, empty the raft.data_dir of "
        f"{node_id}, and join it again"
    )
    return Finding(Code.RAFT_MEMBER_REJECTED, about(Kind.NODE, node_id, url), text, step, Verdict.AT_RISK)


def explain_rejected(
    findings: list[Finding], raft: Status, urls: Mapping[str, str], down: Collection[str]
) -> list[Finding]:
    """
    Replace the advice to start a rejected member.

    :param urls: the URL of each registered node. ``raft.node_id`` may differ from its ID, but the URL is the same.
    :param down: the nodes that are not ready.
    """
    if not (members := raft.rejected_members):
        return findings
    added = [rejected(each.node_id, each.api_endpoint) for each in members]
    nodes = {each.node_id for each in members}
    nodes |= {node for node, url in urls.items() if any(each.api_endpoint == url for each in members)}
    kept = [each for each in findings if not (each.code in _LOOKS_STOPPED and each.subject.name in nodes)]
    if nodes.issuperset(down):
        step = added[0].next_step
        kept = [replace(each, next_step=step) if each.code in _NEEDS_NODES else each for each in kept]
    return added + kept
