"""An idle cluster sends fewer heartbeats, and tells its driver which ticks can wait."""

import pytest

from callfs.cluster.settings import ClusterSettings
from callfs.raft.messages import Heartbeat
from callfs.raft.types import Role, Settings
from tests.raft.cores import Network

IDLE = Settings(election_ticks=20, heartbeat_ticks=2, idle_heartbeat_ticks=6)


@pytest.fixture
def network() -> Network:
    network = Network("a", "b", "c", settings=IDLE)
    network.elect("a")
    network.tick(12)
    return network


def heartbeats(network: Network, ticks: int) -> int:
    network.seen.clear()
    network.tick(ticks)
    return sum(to == "b" and isinstance(message, Heartbeat) for _, to, message in network.seen)


def test_an_idle_leader_stays_with_fewer_heartbeats(network: Network) -> None:
    assert heartbeats(network, 120) == 20
    assert network.leader is network["a"]


def test_a_long_election_timeout_does_not_stretch_the_interval() -> None:
    """The followers may have the default timeout."""
    settings = ClusterSettings(node_id="a", raft_address="a:1", election_timeout_seconds=5.0)
    network = Network("a", "b", "c", settings=settings.core_settings())
    network.elect("a")
    network.tick(12)
    assert heartbeats(network, 120) == 20


def test_a_missing_response_restores_the_normal_interval(network: Network) -> None:
    network.isolate("c")
    network.tick(12)
    assert heartbeats(network, 12) == 6


def test_an_idle_leader_is_replaced_within_the_usual_time(network: Network) -> None:
    network.isolate("a")
    network.tick(IDLE.election_ticks)
    assert network["a"].core.role is Role.FOLLOWER
    network.tick(IDLE.election_ticks)
    assert "a" not in (network["b"].core.leader, network["c"].core.leader)


@pytest.mark.parametrize("node_id", ["a", "b"])
def test_the_ticks_that_can_wait_have_no_effect(network: Network, node_id: str) -> None:
    node, skipped = network[node_id], 0
    for _ in range(30):  # nobody answers
        role, waiting = node.core.role, node.core.ticks_until_due() - 1
        assert (node.tick(waiting), node.core.role) == ([], role)
        node.tick()
        skipped += waiting
    assert skipped


@pytest.mark.parametrize("node_id", ["a", "b"])
def test_no_tick_can_wait_during_a_read(network: Network, node_id: str) -> None:
    network[node_id].core.read(1)
    network[node_id].run()
    assert network[node_id].core.ticks_until_due() == 1
