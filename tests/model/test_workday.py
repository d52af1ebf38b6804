"""
Seeded working days of a team. Even seeds follow today's guide, and odd seeds that of version 0.3.0.

``CALLFS_MODEL_SEEDS=FIRST:COUNT`` selects other seeds. A failure prints the steps that led to it.
"""

from contextlib import closing
from random import Random

import pytest

from tests.model.conftest import new_daemon
from tests.model.seeds import chosen_seeds
from tests.model.workday import shortages
from tests.model.workday.day import run_day
from tests.model.workday.office import Office
from tests.support.mounts import SmallDisk
from tests.tiers import sized, slow_after


@pytest.mark.parametrize("seed", chosen_seeds(slow_after(4, range(sized(8, 1000)))))
def test_a_working_day(daemons, seed, tmp_path):
    is_current = seed % 2 == 0
    office = Office(daemons(is_current), seed, Random(seed), tmp_path, is_current)
    try:
        run_day(office)
    finally:
        print(f"CALLFS_MODEL_SEEDS={seed}", *office.events, sep="\n")
        office.close()


@pytest.mark.parametrize("seed", chosen_seeds(range(sized(2, 100))))
def test_a_day_with_shortages(commands_in_this_process, needs_root, seed, tmp_path):
    """All seeds use the defaults. Only the blobs are on the small disk, so that a seed decides its space."""
    for name in ("disk", "node"):
        (tmp_path / name).mkdir()
    with (
        closing(SmallDisk(tmp_path / "disk", shortages.DISK_BYTES)) as disk,
        closing(new_daemon(tmp_path / "node", True, shortages.settings(disk), disk.wrapper)) as daemon,
    ):
        office = Office(daemon.start(), seed, Random(seed), tmp_path, True)
        office.disk = disk
        try:
            run_day(office, shortages.STEPS)
        finally:
            print(f"CALLFS_MODEL_SEEDS={seed}", *office.events, sep="\n")
            office.close()
