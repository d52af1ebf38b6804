"""Merges the views of all responding nodes into the output of ``callfs cluster status``."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeGuard

import msgspec

from callfs.cli.output import table


class MemberView(msgspec.Struct, frozen=True):
    """A cluster member, as reported by any node."""

    node_id: str
    voter: bool
    raft_addr: str
    api_endpoint: str


class PeerView(msgspec.Struct, frozen=True):
    """A follower, as seen by its leader."""

    node_id: str
    state: str
    match_index: int
    lag: int
    silent_seconds: float
    other_disk: bool


class NodeView(msgspec.Struct, frozen=True):
    """
    A node's report on itself and the cluster. See :func:`callfs.web.internal.cluster.status_as_json`.
    """

    node_id: str
    cluster_id: str
    role: str
    term: int
    leader_id: str | None
    leader_silent_seconds: float
    removed: bool
    disk_full: bool
    stopped_because: str
    last_index: int
    commit_index: int
    applied_index: int
    members: tuple[MemberView, ...]
    peers: tuple[PeerView, ...]
    unreachable: dict[str, str] = {}
    disk_obstacle: str = ""

    @property
    def is_leader(self) -> bool:
        """Whether the node believes that it is the leader."""
        return self.role == "leader" and not self.stopped_because


QueryMembers = Callable[[Sequence[MemberView]], Mapping[str, NodeView | str]]
"""A function that queries members concurrently and maps each node ID to its view or to an error message."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """
    The table row for one node.

    :param role: the role that the node reports. It is ``unreachable`` if the node did not respond, and ``removed``
        or ``stopped`` if it is not participating.
    :param contact_seconds: the time since the leader last heard from the node, or the node from the leader. It is
        ``None`` for the leader itself, or if unknown.
    :param lag: the number of entries by which the node trails the leader's log, or ``None`` if unknown.
    """

    node_id: str
    voter: bool
    role: str
    term: int | None = None
    contact_seconds: float | None = None
    last_index: int | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    lag: int | None = None
    raft_addr: str
    api_endpoint: str


class ClusterView(msgspec.Struct, frozen=True, kw_only=True):
    """
    The merged view of the cluster.

    :param leader_id: the most recent leader among the responding nodes, or the one that they know of.
    :param findings: the problems found, one sentence each.
    """

    cluster_id: str
    leader_id: str | None
    term: int
    nodes: tuple[Row, ...]
    findings: tuple[str, ...]


def gather_view(first: NodeView, query: QueryMembers) -> ClusterView:
    """
    Merge one node's view of the cluster with each member's view of itself.

    :param first: the view of the node that was queried first. Its information about the others may be stale.
    """
    responses: dict[str, NodeView | str] = {first.node_id: first}
    members = first.members
    # Run two rounds, because the leader may know members that the first node does not know yet.
    for _ in range(2):
        pending = [member for member in members if member.node_id not in responses]
        if pending:
            responses |= query(pending)
        members = _authoritative_view(first, responses).members
    return _merge(first, members, responses)


def _authoritative_view(first: NodeView, responses: Mapping[str, NodeView | str]) -> NodeView:
    """Return the view of the leader with the highest term, or else the view of the first node."""
    return max(_leaders(first, responses), key=lambda view: view.term, default=first)


def _leaders(first: NodeView, responses: Mapping[str, NodeView | str]) -> list[NodeView]:
    return [view for view in responses.values() if _is_in_cluster(view, first.cluster_id) and view.is_leader]


def _is_in_cluster(response: NodeView | str, cluster_id: str) -> TypeGuard[NodeView]:
    return isinstance(response, NodeView) and response.cluster_id == cluster_id


def _merge(first: NodeView, members: Sequence[MemberView], responses: Mapping[str, NodeView | str]) -> ClusterView:
    best = _authoritative_view(first, responses)
    leader = best if best.is_leader else None
    peers = {} if leader is None else {peer.node_id: peer for peer in leader.peers}
    rows = tuple(_row(member, responses.get(member.node_id, ""), leader, peers) for member in members)
    return ClusterView(
        cluster_id=best.cluster_id,
        leader_id=None if leader is None else leader.node_id,
        term=max(view.term for view in responses.values() if _is_in_cluster(view, first.cluster_id)),
        nodes=rows,
        findings=tuple(_findings(first, leader, members, responses, peers)),
    )


def _row(
    member: MemberView, response: NodeView | str, leader: NodeView | None, peers: Mapping[str, PeerView]
) -> Row:
    peer = peers.get(member.node_id)
    # A leader does not know the log position of a node that has not responded since the election.
    position = peer if peer is not None and peer.match_index else None
    row = Row(
        node_id=member.node_id,
        voter=member.voter,
        role="unreachable",
        contact_seconds=None if peer is None else peer.silent_seconds,
        last_index=None if position is None else position.match_index,
        lag=None if position is None else position.lag,
        raft_addr=member.raft_addr,
        api_endpoint=member.api_endpoint,
    )
    if isinstance(response, str):
        return row
    contact = row.contact_seconds
    if contact is None and leader is None and response.leader_id not in (None, member.node_id):
        contact = response.leader_silent_seconds
    return msgspec.structs.replace(
        row,
        role=_role(member, response),
        term=response.term,
        contact_seconds=contact,
        last_index=response.last_index,
        commit_index=response.commit_index,
        applied_index=response.applied_index,
        lag=None if leader is None else max(leader.last_index - response.last_index, 0),
    )


def _role(member: MemberView, response: NodeView) -> str:
    if response.stopped_because:
        return "stopped"
    if response.removed:
        return "removed"
    return response.role if member.voter else "learner"


def _findings(
    first: NodeView,
    leader: NodeView | None,
    members: Sequence[MemberView],
    responses: Mapping[str, NodeView | str],
    peers: Mapping[str, PeerView],
) -> list[str]:
    if not first.cluster_id:
        return [f"node {first.node_id} has not joined a cluster yet; run 'callfs cluster join'"]
    findings = []
    if leader is None:
        findings.append(
            "no leader is known: a majority of the nodes cannot reach each other, or an election is in progress"
        )
        findings += [
            f"node {response.node_id} has no Raft connection to {peer}: {reason}"
            for response in responses.values()
            if _is_in_cluster(response, first.cluster_id)
            for peer, reason in response.unreachable.items()
        ]
    if first.node_id not in {member.node_id for member in members}:
        findings.append(f"the queried node {first.node_id} is not a member")
    for member in members:
        name, response = member.node_id, responses.get(member.node_id, "it was not queried")
        if isinstance(response, str):
            findings.append(f"node {name} is not responding: {response}")
            continue
        if response.cluster_id != first.cluster_id:
            findings.append(
                f"node {name} reports that it belongs to a different cluster ({response.cluster_id or 'none'})"
            )
        if response.stopped_because:
            findings.append(f"node {name} has stopped participating: {response.stopped_because}")
        if response.removed:
            findings.append(f"node {name} reports that it has been removed")
        if response.disk_full:
            findings.append(
                f"node {name} has no space left for its metadata: {response.disk_obstacle or 'its disk is full'}"
            )
    findings += [
        f"node {peer.node_id} does not count toward the quorum because its disk has changed since it joined or it "
        "has lost acknowledged entries; remove it, empty its raft.data_dir, and join it again"
        for peer in peers.values()
        if peer.other_disk
    ]
    return findings


def render_view(view: ClusterView) -> str:
    """Format the view as a table, followed by the problems found."""
    head = f"Cluster {view.cluster_id or '-'}, leader {view.leader_id or 'unknown'}, term {view.term}"
    columns = ("NODE", "ROLE", "TERM", "CONTACT", "LOG END", "COMMITTED", "APPLIED", "LAG", "RAFT", "API")
    lines = [
        (
            row.node_id,
            row.role,
            _format_number(row.term),
            "-" if row.contact_seconds is None else f"{row.contact_seconds:.1f} s",
            _format_number(row.last_index),
            _format_number(row.commit_index),
            _format_number(row.applied_index),
            _format_number(row.lag),
            row.raft_addr,
            row.api_endpoint or "-",
        )
        for row in view.nodes
    ]
    findings = [f"! {finding}" for finding in view.findings]
    return "\n".join([head, *table(columns, lines, right=(2, 3, 4, 5, 6, 7)), *findings])


def parse_node_view(response: Any) -> NodeView:
    """
    Parse a node's status response.

    :raises msgspec.ValidationError: the response is not a valid status.
    """
    return msgspec.convert(response, NodeView)


def _format_number(number: int | None) -> str:
    return "-" if number is None else str(number)
