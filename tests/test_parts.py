"""CI's parts of the system tier, and the record of the costs on which they depend. Keep this file cheap."""

import json

from tests import costs, parts, tiers

COSTS = json.loads(tiers.COSTS_PATH.read_text())


def test_four_consecutive_parts_run_every_file():
    files = tiers.all_files()
    runs = [files - parts.left_out(part, COSTS, changed=set()) for part in parts.PARTS]
    assert set().union(*runs) == files
    cheap = {name for name in files if COSTS.get(name, 0) < parts.COSTLY_SECONDS}
    assert set.intersection(*runs) == cheap | set(tiers.LISTS["every_part"])


def test_each_part_saves_two_fifths_of_the_tier():
    for part in parts.PARTS:
        saved = sum(COSTS[name] for name in parts.left_out(part, COSTS, changed=set()))
        assert saved > 0.4 * sum(COSTS.values())


def test_every_part_runs_the_previous_release():
    users = {
        name for name in tiers.all_files() if "released_" + "code" in (tiers.COSTS_PATH.parent / name).read_text()
    }
    assert users
    for part in parts.PARTS:
        assert not users & parts.left_out(part, COSTS, changed=set())


def test_the_recorded_costs_are_within_their_limit():
    assert sum(COSTS.values()) <= costs.MAX_TOTAL_SECONDS, "make other tests cheaper, and run 'make costs'"
