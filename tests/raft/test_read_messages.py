"""The messages that a read costs, and when a follower's request replaces a heartbeat round."""

import pytest

from callfs.raft.membership import Disown, RemoveMember, UpdateMember
from callfs.raft.messages import (
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    Sender,
)
from callfs.raft.types import SafeRead
from tests.raft.cores import SETTINGS, THREE, Network, Node, candidate_wins, disk_of, leader, sender


def led_by_a(voters: str, learners: str = "") -> Network:
    network = Network(*voters, learners=learners)
    network["a"].core.campaign()
    network.isolate(*learners)  # or they would be promoted
    network.settle()
    network.tick(SETTINGS.heartbeat_ticks)
    return network


def read(network: Network, node_id: str) -> list[str]:
    """Read on a node, and return the sender and receiver of each message."""
    network.seen.clear()
    network[node_id].core.read(7)
    network.settle()
    return [source + target for source, target, _ in network.seen]


def answers_at_once(node: Node, requester: Sender, term: int = 2) -> bool:
    node.core.step(requester, ReadIndexRequest(term, 99))
    return any(isinstance(message, ReadIndexResponse) for _, message in node.run())


@pytest.mark.parametrize(
    ("voters", "reader", "count"),
    [("ab", "b", 2), ("abc", "a", 2), ("abc", "b", 2), ("abc", "c", 2), ("abcde", "a", 4), ("abcde", "e", 6)],
)
def test_messages_per_read(voters: str, reader: str, count: int) -> None:
    network = led_by_a(voters)
    assert len(read(network, reader)) == count
    assert network[reader].reads == [SafeRead(7, 2)]


@pytest.mark.parametrize("term", [1, 2, 3])
def test_only_a_request_of_the_leaders_term_is_answered(term: int) -> None:
    assert answers_at_once(leader(), sender("b"), term) == (term == 2)


def test_a_new_leader_does_not_answer_before_its_first_commit() -> None:
    node = Node("a", THREE)
    candidate_wins(node, "b")
    assert not answers_at_once(node, sender("b"))


def test_a_pending_membership_change_needs_a_round() -> None:
    node = leader()
    node.core.propose_membership(UpdateMember("c", disk_of("c"), api_endpoint="https://new"))
    assert not answers_at_once(node, sender("b"))
    node.hear("b", AppendResponse(2, 3))
    assert answers_at_once(node, sender("b"))


def test_two_of_four_voters_are_no_quorum() -> None:
    assert not answers_at_once(led_by_a("abcd").leader, sender("b"))


def test_a_learner_does_not_count() -> None:
    assert not answers_at_once(led_by_a("abc", learners="d").leader, sender("d"))


def test_a_follower_on_another_disk_does_not_count() -> None:
    assert not answers_at_once(leader(), Sender("b", "a new disk"))


def test_a_leader_on_a_disowned_disk_does_not_count() -> None:
    network = led_by_a("abc")
    network.leader.core.propose_membership(Disown("a"))
    network.settle()
    assert network["a"].core.commit_index == 3
    assert not answers_at_once(network["a"], sender("b"))


def test_a_request_is_answered_during_a_round_but_does_not_confirm_it() -> None:
    node = leader()
    node.core.read(7)
    node.run()
    assert answers_at_once(node, sender("b"))
    node.tick()
    assert node.reads == []


def test_a_repeated_request_covers_no_later_read() -> None:
    node = Node("a", THREE)
    node.hear("b", Heartbeat(2, 1, 0))
    node.core.read(7)
    ((_, request),) = node.run()
    assert isinstance(request, ReadIndexRequest)
    node.core.read(8)
    assert node.tick(SETTINGS.heartbeat_ticks) == [("b", request)]
    for _ in range(2):
        node.hear("b", ReadIndexResponse(2, request.context, 1))
    assert node.reads == [SafeRead(7, 1)]


def test_a_round_goes_to_the_voter_that_responded_first() -> None:
    node = led_by_a("abc", learners="d").leader
    node.tick(SETTINGS.heartbeat_ticks)
    for peer in "dcb":
        node.hear(peer, HeartbeatResponse(2, 1))
    node.tick(SETTINGS.heartbeat_ticks)
    node.core.read(7)
    assert node.run() == [("c", Heartbeat(2, 2, 2))]


def test_a_failed_voter_delays_one_round_by_one_heartbeat() -> None:
    network = led_by_a("abc")
    network.isolate("b")
    assert read(network, "a") == ["ab"]
    network.tick(SETTINGS.heartbeat_ticks)
    assert network["a"].reads == [SafeRead(7, 2)]
    assert read(network, "a") == ["ac", "ca"]


def test_a_removed_voter_is_not_asked() -> None:
    network = led_by_a("abc")
    network.leader.core.propose_membership(RemoveMember("b"))
    network.settle()
    assert read(network, "a") == ["ac", "ca"]
