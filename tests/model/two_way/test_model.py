"""Runs the model in memory, with and without each guard, and on a real node."""

from itertools import chain

import pytest

from callfs.client import Client
from tests.acceptance.conftest import alice, daemon, daemon_share, home, secure_share, transport, worker_share
from tests.model.seeds import chosen_seeds
from tests.model.two_way.guards import GUARDS, without
from tests.model.two_way.memory import MemoryWorld
from tests.model.two_way.real import RealWorld
from tests.model.two_way.scenarios import RenamedElsewhere, RespelledElsewhere
from tests.model.two_way.watching import WatchingWorld
from tests.model.two_way.world import Violation

__all__ = ["alice", "daemon", "daemon_share", "home", "secure_share", "transport", "worker_share"]

_SEEDS = chosen_seeds(range(200))
_SEEDS_PER_TEST = 300
_MAX_SEARCH = 5000


@pytest.mark.parametrize("world", [MemoryWorld, WatchingWorld])
@pytest.mark.parametrize("first", range(0, len(_SEEDS), _SEEDS_PER_TEST))
def test_the_rules_hold(first, world):
    for seed in _SEEDS[first : first + _SEEDS_PER_TEST]:
        world(seed).run()


@pytest.mark.parametrize(
    "seed", [0, 4, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 20) if seed != 4)]
)
def test_a_crash_at_each_step(seed):
    (undisturbed := MemoryWorld(seed)).run(ticks=8)
    for step in range(undisturbed.steps):
        MemoryWorld(seed, crash_at=step).run(ticks=8)


@pytest.mark.parametrize("story", [RenamedElsewhere, RespelledElsewhere])
def test_a_crash_at_each_step_of_a_rename(story):
    (undisturbed := story(0)).run()
    for step in range(undisturbed.steps):
        story(step).run()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", GUARDS)
def test_a_rule_breaks_without_each_guard(name):
    """A change to the sync or the model shifts the seeds. The test then searches, and prints the new one."""
    guard = GUARDS[name]
    for seed in chain([guard.seed], range(_MAX_SEARCH)):
        try:
            with without(guard):
                guard.world(seed).run()
        except Violation:
            print(f"{name}: seed {seed}")
            guard.world(seed).run()
            return
    pytest.fail("the model does not need this guard")


@pytest.mark.parametrize("seed", [1, 2, 3, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(4, 100))])
def test_the_rules_hold_on_a_real_node(seed, daemon, home, tmp_path):
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        RealWorld(seed, tmp_path, client, f"{home}/synced").run()
