"""Clusters are upgraded in any order, under writes and faults. ``make simulate SCENARIO=upgrade`` runs more."""

from collections import Counter

import pytest

from callfs.migrations.raft import election
from tests.simulation.campaign import run_seed
from tests.simulation.scenario import UPGRADES, scenario_of
from tests.simulation.simulation import Simulation
from tests.tiers import sized

BATCH = 10 * len(UPGRADES)


@pytest.mark.parametrize("first", range(0, sized(4 * BATCH, 10_000), BATCH))
def test_seeds(first):
    """One copy is chosen, no acknowledged write is lost, and all replicas end equal."""
    seen = Counter()
    for seed in range(first, first + BATCH):
        simulation = Simulation(seed, scenario_of(seed, "upgrade"))
        outcome = simulation.run()
        assert not outcome.violation, f"{outcome.replay}\n{outcome.violation}"
        seen = sum((node.seen for node in simulation.upgrade.nodes), seen)
    assert seen.keys() >= {"tail", "learner", "late node", "downgrade", "second ballot"}


MUTANTS = {
    "the log does not count": (election.Status, "rank", property(lambda self: (self.accepted, (0, 0)))),
    "half of the voters suffice": (election, "majority", lambda count: max(1, count // 2)),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_election_is_noticed(name, monkeypatch):
    monkeypatch.setattr(*MUTANTS[name])
    assert any(run_seed(seed, "upgrade").violation for seed in range(100))
