"""
Seeded working days of a team. Even seeds follow today's guide, and odd seeds that of version 0.3.0. Half of each
start with explicit sharing.

``CALLFS_MODEL_SEEDS=FIRST:COUNT`` selects other seeds. A failure prints the steps that led to it.
"""

from __future__ import annotations

from random import Random

import pytest

from tests.model.seeds import chosen_seeds
from tests.model.workday.day import run_day
from tests.model.workday.office import Office
from tests.tiers import sized, slow_after


@pytest.mark.parametrize("seed", chosen_seeds(slow_after(4, range(sized(8, 1000)))))
def test_a_working_day(daemons, seed, tmp_path):
    is_current = seed % 2 == 0
    sharing = "explicit" if seed % 4 in (0, 3) else "modes"
    office = Office(daemons(is_current), seed, Random(seed), tmp_path, is_current, sharing)
    try:
        run_day(office)
    finally:
        print(f"CALLFS_MODEL_SEEDS={seed}", *office.events, sep="\n")
        office.close()
