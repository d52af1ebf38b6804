"""What a simulation is made of: how many nodes, how busy the clients, which faults and how often."""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.simulation.network import CALM, Weather
from tests.simulation.schedule import MILLISECONDS, SECONDS

ROUGH = (
    CALM,
    Weather(dropping=0.05, doubling=0.02),
    Weather(longest=20_000, straggling=0.05, dropping=0.01, doubling=0.05),
    Weather(longest=40_000, straggling=0.1, dropping=0.2, doubling=0.1),
)
REPLAYING = (
    Weather(doubling=0.2, replaying=0.5),
    Weather(longest=20_000, straggling=0.1, dropping=0.1, doubling=0.2, replaying=0.5),
)


@dataclass(frozen=True, slots=True)
class Scenario:
    """
    A kind of simulation; the seed decides everything that it leaves open.

    :param size: the nodes of the first configuration.
    :param spares: further nodes that can be joined.
    :param duration: how long faults happen, in microseconds; then the cluster heals.
    :param clients: how many clients work.
    :param pace: the mean pause of a client between two requests, in microseconds.
    :param faults: the weight of each fault, by its name in :data:`tests.simulation.faults.FAULTS`.
    :param pause: the mean time between two faults, in microseconds.
    :param weathers: how the network may be; it changes with the fault ``weather``.
    :param threshold: the entries after which a node cuts its log.
    :param election_ticks: the core's setting; few let more nodes campaign at a time.
    :param steady: no fault is a reason for another leader than the first one.
    :param upgrade: the nodes begin with an old version, and are upgraded in any order.
    :param learner: the last node of the first configuration is a learner, which the others cannot reach at first.
    :param dead: a node stops for good until the upgraded cluster has a leader.
    """

    size: int
    faults: Mapping[str, int] = field(default_factory=dict)
    spares: int = 0
    duration: int = 8 * SECONDS
    clients: int = 3
    pace: int = 60 * MILLISECONDS
    pause: int = 500 * MILLISECONDS
    weathers: tuple[Weather, ...] = ROUGH
    threshold: int = 100
    election_ticks: int = 10
    steady: bool = False
    upgrade: bool = False
    learner: bool = False
    dead: bool = False


FAILING = {"crash": 6, "crash_leader": 4, "crash_all": 1, "pause": 2, "blink": 1}
DIVIDING = {"split": 4, "cut_leader": 4, "cut_node": 3, "one_way": 4, "ring": 1, "weather": 4}
STORING = {"stall": 4, "fill": 1, "fail_sync": 1}
CHANGING = {"join": 16, "remove": 10, "wipe": 10, "announce": 3, "hasty_changes": 5}
LEADING = {"transfer": 4}
CUTTING = {"snapshot": 5}
EVERYTHING = FAILING | DIVIDING | STORING | LEADING | CUTTING
READING = {"pause_leader": 4, "strand_leader": 4, "hide_commit": 4, "blink": 6, "transfer": 4, "weather": 8}

UPGRADING = FAILING | DIVIDING | LEADING | CUTTING | {"stall": 3}


def _upgrade(size: int, faults: Mapping[str, int] = UPGRADING, **options: Any) -> Scenario:
    """Short, with many faults, so that they hit the steps of the takeover."""
    duration, pause = 1500 * MILLISECONDS, 200 * MILLISECONDS
    return Scenario(size, faults, duration=duration, clients=2, pause=pause, threshold=8, upgrade=True, **options)


UPGRADES: Mapping[str, Scenario] = {
    **{f"upgrade-{size}": _upgrade(size) for size in range(1, 6)},
    **{f"upgrade-{size}-learner": _upgrade(size, learner=True) for size in (2, 4)},
    **{f"upgrade-{size}-dead": _upgrade(size, dead=True) for size in (3, 4, 5)},
    "upgrade-membership": _upgrade(3, UPGRADING | {"join": 12, "remove": 8, "hasty_changes": 12}, spares=2),
}

SCENARIOS: Mapping[str, Scenario] = {
    "three": Scenario(3, EVERYTHING),
    "five": Scenario(5, EVERYTHING),
    "partitions": Scenario(3, DIVIDING | LEADING),
    "crashes": Scenario(3, FAILING | STORING | LEADING, pause=350 * MILLISECONDS),
    "elections": Scenario(
        5,
        {"crash_leader": 4, "cut_leader": 3, "blink": 12, "transfer": 2, "weather": 4},
        pause=120 * MILLISECONDS,
        weathers=(Weather(longest=60_000), Weather(longest=120_000, doubling=0.1), CALM),
        election_ticks=4,
    ),
    "snapshots": Scenario(3, EVERYTHING | {"snapshot": 20}, threshold=12),
    "membership": Scenario(3, EVERYTHING | CHANGING, spares=3, duration=10 * SECONDS, threshold=40),
    "membership-five": Scenario(5, EVERYTHING | CHANGING, spares=2, duration=10 * SECONDS, threshold=40),
    "reads": Scenario(
        3,
        READING | {"stall": 2, "join": 3, "remove": 2, "wipe": 2, "hasty_changes": 1},
        spares=1,
        duration=5 * SECONDS,
        clients=5,
        pause=250 * MILLISECONDS,
        weathers=REPLAYING,
    ),
    "reads-five": Scenario(5, READING | {"strand_leader": 20}, duration=4 * SECONDS, weathers=REPLAYING),
    "returning": Scenario(
        3,
        {"cut_follower": 5, "deafen_follower": 3, "crash_follower": 2, "pause_follower": 2},
        pace=1500 * MILLISECONDS,
        pause=SECONDS,
        steady=True,
    ),
    "single": Scenario(1, FAILING | STORING | CUTTING | {"join": 6, "remove": 3, "cut_node": 4}, spares=2),
    **UPGRADES,
}
WEIGHTS = {
    "three": 4,
    "five": 3,
    "partitions": 2,
    "crashes": 2,
    "elections": 2,
    "snapshots": 3,
    "membership": 4,
    "membership-five": 2,
    "reads": 3,
    "reads-five": 1,
    "returning": 1,
    "single": 1,
}


def scenario_of(seed: int, asked: str | None = None) -> str:
    """The scenario that a seed runs. It is one of the upgrades only if ``upgrade`` is asked for."""
    if asked == "upgrade":
        return list(UPGRADES)[seed % len(UPGRADES)]
    return asked or random.Random(f"scenario {seed}").choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
