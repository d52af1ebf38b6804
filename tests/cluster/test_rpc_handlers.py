"""What becomes of requests that are to go into the leader's log."""

import msgspec

from callfs.cluster.command_envelope import Request, encode_request
from callfs.cluster.rpc_handlers import propose_forwarded
from callfs.cluster.rpc_messages import LogPosition, Refused
from callfs.raft.messages import AppendResponse
from callfs.raft.types import Write, bootstrap_write
from tests.raft.cores import SETTINGS, Node, candidate_wins, membership

THREE = bootstrap_write(membership("a", "b", "c"))


def leader(begin: Write = THREE, **limits: int) -> Node:
    """Of three members, in term 2; its log ends at 2."""
    node = Node("a", begin, settings=msgspec.structs.replace(SETTINGS, **limits))
    candidate_wins(node, "b")
    node.hear("b", AppendResponse(2, 2))
    return node


def request(number: int, command: bytes = b"x") -> bytes:
    """The client's next."""
    return encode_request(Request(2, number, 1, 1_000_000, command))


def test_requests_get_places_in_their_order() -> None:
    """One after the other."""
    node = leader()
    requests = [request(number) for number in (1, 2, 3)]
    assert propose_forwarded(node.core, requests) == [LogPosition(2, 3), LogPosition(2, 4), LogPosition(2, 5)]
    node.run()
    node.hear("b", AppendResponse(2, 5))
    assert node.commands() == requests


def test_what_cannot_go_in_leaves_the_others_alone() -> None:
    """No request at all, or one that is too large: each is refused by itself."""
    node = leader(max_entry_bytes=200)
    requests = [
        request(1),
        b"no request",
        request(2),
        request(4, command=b"x" * 200),
        request(5),
    ]
    assert propose_forwarded(node.core, requests) == [
        LogPosition(2, 3),
        Refused("MALFORMED"),
        LogPosition(2, 4),
        Refused("TOO_LARGE"),
        LogPosition(2, 5),
    ]


def test_a_busy_leader_refuses_the_rest() -> None:
    """From the first one that doesn't fit on."""
    node = leader(max_uncommitted_bytes=200)
    requests = [request(1), request(2, command=b"x" * 150), request(3), request(4)]
    assert propose_forwarded(node.core, requests) == [
        LogPosition(2, 3),
        Refused("BUSY"),
        Refused("BUSY"),
        Refused("BUSY"),
    ]


def test_a_follower_refuses_all() -> None:
    """It isn't the leader."""
    assert propose_forwarded(Node("b", THREE).core, [request(1), request(2)]) == [Refused("NOT_LEADER")] * 2
    assert propose_forwarded(Node("b", THREE).core, []) == []
