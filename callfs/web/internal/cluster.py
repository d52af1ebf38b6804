"""The metadata cluster API for peers and the CLI, ``/v1/internal/raft``. It is served before the node is ready."""

import re
from collections.abc import Awaitable
from typing import Any

from klein import Klein

from callfs.cluster.interfaces import ChangeRefused, ClusterStatus, IReplicator
from callfs.config.addresses import base_url, parse_host_port
from callfs.encryption.keys import Fingerprints, Keyring
from callfs.errors import BadRequest, Conflict, NotFound
from callfs.formats import FORMAT
from callfs.raft.membership import Member
from callfs.raft.types import PeerStatus
from callfs.web.bodies import JsonBody, read_json
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response
from callfs.web.routing import Access, route

_NODE_ID = re.compile(r"[A-Za-z0-9._-]{1,64}")
_MAX_ADDRESS_LENGTH = 512


class _MemberBody(JsonBody, frozen=True):
    max_bytes = 4096

    node_id: str


class _JoinBody(_MemberBody, frozen=True):
    raft_addr: str
    api_endpoint: str = ""
    loaded_keys: dict[int, str] = {}


class ClusterResource:
    """
    Membership and status of the metadata cluster, available on every member.

    :param replicator: this node's Raft member, or ``None`` if the node uses another metadata store.
    :param tick_seconds: the length of a Raft tick, the unit in which time since last contact is counted
        (:attr:`callfs.cluster.settings.ClusterSettings.tick_seconds`).
    :param keys: this node's encryption keys.
    """

    router = Klein()

    def __init__(self, replicator: IReplicator | None, tick_seconds: float, keys: Keyring) -> None:
        self._keys = keys
        self._replicator = replicator
        self._tick_seconds = tick_seconds

    @route(router, "/v1/internal/raft/join", methods=("POST",), access=Access.INTERNAL)
    async def join(self, request: Request) -> Response:
        """Add a node to the cluster, initially as a learner. The request is idempotent."""
        replicator = self._require_replicator()
        body = await read_json(request, _JoinBody)
        address, endpoint = _raft_address(body.raft_addr), _endpoint(body.api_endpoint)
        if self._keys.loaded and self._keys.refresh is not None:
            await self._keys.refresh()
        if not self._required_keys().items() <= body.loaded_keys.items():
            # The node would count toward the quorum, and then exit.
            raise Conflict(
                "the cluster is encrypted; give the node the key file, and add it with 'callfs cluster join'",
                reason="encryption_keys",
            )
        await _await_change(replicator.join(_node_id(body.node_id), address, endpoint))
        return json_response(request, {"status": "joined", "leader_id": replicator.status().raft.leader})

    @route(router, "/v1/internal/raft/status", access=Access.INTERNAL)
    async def status(self, request: Request) -> Response:
        """Return this node's view of the cluster. No other node is contacted, so this works without a quorum."""
        found = status_as_json(self._require_replicator().status(), self._tick_seconds)
        for name, keys in (("loaded_keys", self._keys.fingerprints), ("required_keys", self._required_keys())):
            if keys:
                found[name] = {str(number): fingerprint for number, fingerprint in keys.items()}
        return json_response(request, found, headers=NO_STORE)

    @route(router, "/v1/internal/raft/remove", methods=("POST",), access=Access.INTERNAL)
    async def remove(self, request: Request) -> Response:
        """Remove a node from the cluster permanently. The request is idempotent."""
        replicator = self._require_replicator()
        body = await read_json(request, _MemberBody)
        membership = await _await_change(replicator.remove(_node_id(body.node_id)))
        remaining = sorted(member.node_id for member in membership.members)
        leader = replicator.status().raft.leader
        return json_response(request, {"status": "removed", "leader_id": leader, "members": remaining})

    @route(router, "/v1/internal/raft/transfer-leader", methods=("POST",), access=Access.INTERNAL)
    async def transfer(self, request: Request) -> Response:
        """Transfer leadership to a voter."""
        replicator = self._require_replicator()
        body = await read_json(request, _MemberBody)
        await _await_change(replicator.transfer(_node_id(body.node_id)))
        return json_response(request, {"status": "transferred", "leader_id": body.node_id})

    def _required_keys(self) -> Fingerprints:
        return {number: key.fingerprint for number, key in self._keys.confirmed.items()}

    def _require_replicator(self) -> IReplicator:
        if self._replicator is None:
            raise NotFound("this node is not part of a metadata cluster: its metadata_store.type is not raft")
        return self._replicator


def status_as_json(status: ClusterStatus, tick_seconds: float) -> dict[str, Any]:
    """
    Convert a node's view of the cluster to the JSON response.

    :param tick_seconds: the length of a Raft tick.
    :return: the JSON object. ``peers`` is empty unless the node is the leader.
    """
    raft = status.raft
    return {
        "node_id": raft.node_id,
        "cluster_id": status.cluster_id,
        "disk_id": status.disk_id,
        "role": raft.role.value,
        "term": raft.term,
        "leader_id": raft.leader,
        "leader_silent_seconds": round(raft.leader_silent_ticks * tick_seconds, 3),
        "removed": raft.removed,
        "writable": raft.writable,
        "disk_full": bool(status.disk_obstacle),
        "disk_obstacle": status.disk_obstacle,
        "stopped_because": status.stopped_because,
        "first_index": raft.first_index,
        "last_index": raft.last_index,
        "durable_index": raft.durable,
        "commit_index": raft.commit,
        "applied_index": raft.applied,
        "log_bytes": raft.log_bytes,
        "transferring_to": raft.transferring_to,
        "refused_conflicts": raft.refused_conflicts,
        "connected": sorted(status.connected),
        "unreachable": dict(sorted(status.unreachable.items())),
        "members": [_member(member) for member in raft.membership.members],
        "peers": [_peer(peer, raft.last_index, tick_seconds) for peer in raft.peers],
    }


def _member(member: Member) -> dict[str, Any]:
    return {
        "node_id": member.node_id,
        "voter": member.voter,
        "raft_addr": member.raft_address,
        "api_endpoint": member.api_endpoint,
        "disk_id": member.disk_id,
        "version": FORMAT,
    }


def _peer(peer: PeerStatus, last_index: int, tick_seconds: float) -> dict[str, Any]:
    return {
        "node_id": peer.node_id,
        "state": peer.state,
        "match_index": peer.match,
        "lag": max(last_index - peer.match, 0),
        "silent_seconds": round(peer.silent_ticks * tick_seconds, 3),
        "other_disk": peer.other_disk,
    }


async def _await_change[T](change: Awaitable[T]) -> T:
    """
    Wait for a membership or leadership change and return its result.

    :raises Conflict: the change was refused. ``reason`` in the error details holds the refusal code.
    """
    try:
        return await change
    except ChangeRefused as refused:
        raise Conflict(refused.message, reason=refused.reason) from refused


def _node_id(text: str) -> str:
    if _NODE_ID.fullmatch(text) is None:
        raise BadRequest("a node ID must be 1 to 64 characters from A-Z a-z 0-9 . _ -")
    return text


def _raft_address(text: str) -> str:
    address = parse_host_port(text) if len(text) <= _MAX_ADDRESS_LENGTH else None
    if address is None or not address.host or not address.port:
        raise BadRequest("raft_addr must be the host and port where the node's peers reach it, like 10.0.0.2:7000")
    return text


def _endpoint(text: str) -> str:
    if not text:
        return ""
    url = base_url(text, "") if "://" in text and len(text) <= _MAX_ADDRESS_LENGTH else None
    if url is None:
        raise BadRequest("api_endpoint must be a base URL, like https://node-2.example:8443")
    return url
