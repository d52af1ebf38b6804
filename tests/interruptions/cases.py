"""Generates the cases. A client's name and a seed determine a case."""

import itertools
import os
import random
from dataclasses import dataclass

from tests.interruptions.clients import Client
from tests.interruptions.proxy import ENDINGS
from tests.tiers import sized

KIB = 1024
FULL_SEEDS = 36

CHANGES = ("new", "smaller", "equal", "larger")
"""How the transferred file compares with the one that it replaces."""

_MOMENTS = {
    "upload": ("before", "within", "within", "within", "after", "response"),
    "download": ("before", "within", "after"),
}
"""When the connection is cut, relative to the body. ``response`` drops the reply that confirms the stored file."""

_SIZE_RANGES = (
    (2 * KIB, 16 * KIB),
    (32 * KIB - 1, 32 * KIB + 1),
    (64 * KIB, 250 * KIB),
    (256 * KIB - 1, 256 * KIB + 1),
    (300 * KIB, 1024 * KIB),
    (2048 * KIB, 9000 * KIB),
)


@dataclass(frozen=True)
class Case:
    """
    One interrupted transfer.

    :ivar old_size: the size of the file at the destination, or ``None`` if there is none.
    :ivar fraction: the position of the cut in the part before or within the body.
    :ivar is_abrupt: whether the replies to the last bytes before the cut are lost too.
    :ivar resumes: whether a failed run is followed by one with the client's resume option.
    """

    client: Client
    size: int
    old_size: int | None = None
    direction: str = "upload"
    moment: str = "within"
    ending: str = "reset"
    fraction: float = 0.75
    is_abrupt: bool = False
    resumes: bool = False
    seed: int = 0

    def __str__(self):
        sizes = f"{self.size}-new" if self.old_size is None else f"{self.size}-over-{self.old_size}"
        retry = "resume" if self.resumes else "retry"
        return f"{self.client.name}-{self.seed}-{self.direction}-{sizes}-{self.moment}-{self.ending}-{retry}"


def generate(client, seed):
    """Return a case. Consecutive seeds go through every combination of direction, moment and change."""
    kinds = [
        (direction, moment, change)
        for direction in client.directions
        for moment, change in itertools.product(_MOMENTS[direction], CHANGES)
    ]
    random.Random(client.name).shuffle(kinds)
    direction, moment, change = kinds[seed % len(kinds)]
    rng = random.Random(f"{client.name} {seed}")
    size = rng.randint(*rng.choice(_SIZE_RANGES))
    ratio = rng.uniform(0.2, 0.9)
    return Case(
        client,
        size,
        old_size={"new": None, "smaller": int(size * (1 + ratio)), "equal": size, "larger": int(size * ratio)}[
            change
        ],
        direction=direction,
        moment=moment,
        ending=rng.choice(ENDINGS),
        fraction=rng.uniform(0.05, 0.95),
        is_abrupt=rng.random() < 0.3,
        resumes=direction in client.resumable and rng.random() < 0.7,
        seed=seed,
    )


def cases(clients, usual=3):
    """Return the cases of this run. The variable ``INTERRUPTION_SEEDS`` sets their number for each client."""
    count = int(os.environ.get("INTERRUPTION_SEEDS") or sized(usual, FULL_SEEDS))
    first = int(os.environ.get("INTERRUPTION_FIRST") or 0)
    return [generate(client, seed) for client in clients for seed in range(first, first + count)]
