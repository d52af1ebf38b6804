"""The selection of tests: CI runs each test once, and the core tier imports only its own files."""

import argparse
import json
import shutil
import subprocess
import sys
from itertools import combinations, product

import pytest

from tests import tiers
from tests.support.pairwise import pairwise

SAMPLE = """
import pytest
print("imported", __name__)
def test_plain(): ...
@pytest.mark.redis
def test_server(): ...
@pytest.mark.full
def test_variant(): ...
"""


def test_the_listed_files_exist():
    names = [name for each in tiers.LISTS.values() for name in each]
    assert [name for name in names if not (tiers.LISTS_PATH.parent / name).exists()] == []


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("", "core:plain"),
        ("--tier system", "core:server library:plain library:server other:plain other:server"),
        ("--tier libraries", "core:plain library:plain library:server"),
        (".", "core:plain library:plain other:plain"),
        ("--tier system --shard 1/2", "other:plain other:server"),
        ("--tier system --shard 2/2", "core:server library:plain library:server"),
        ("test_other.py", "other:plain other:server other:variant"),
    ],
)
def test_tiers(tmp_path, arguments, expected):
    shutil.copy(tiers.__file__, tmp_path)
    (tmp_path / "tiers.toml").write_text('core = ["test_core.py"]\nlibraries = ["test_library.py"]')
    (tmp_path / "costs.json").write_text('{"test_other.py": 9, "test_core.py": 2, "test_removed.py": 99}')
    for name in ("core", "library", "other"):
        (tmp_path / f"test_{name}.py").write_text(SAMPLE)
    options = f"--disable-plugin-autoload -p tiers --collect-only -qs {arguments}".split()
    lines = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options], cwd=tmp_path, text=True
    ).splitlines()
    assert [line.replace("test_", "").replace(".py:", "") for line in lines if "::" in line] == expected.split()
    imported = {line.removeprefix("imported test_") for line in lines if line.startswith("imported")}
    assert imported == {each.partition(":")[0] for each in expected.split()}


@pytest.mark.parametrize("count", [1, 2, 4, 8])
def test_every_file_is_in_one_shard_and_the_shards_cost_the_same(count):
    names = sorted(tiers.all_files())
    costs = json.loads(tiers.COSTS_PATH.read_text())
    shards = tiers.divide(names, costs, count)
    assert sorted(name for shard in shards for name in shard) == names
    assert tiers.divide(reversed(names), costs, count) == shards
    totals = [sum(costs.get(name, 0) for name in shard) for shard in shards]
    assert max(totals) < 1.1 * min(totals)


@pytest.mark.parametrize("text", ["0/4", "5/4", "1/0", "2", "a/b", "1/2/3", "-1/2"])
def test_a_wrong_shard_is_refused(text):
    with pytest.raises(argparse.ArgumentTypeError, match="such as 2/4"):
        tiers.parse_shard(text)


def test_a_pairwise_selection_has_every_pair():
    cases = [case for case in product("abcd", "abc", "ab", "abc") if case[:2] != ("a", "b")]
    chosen = pairwise(cases, required=cases[-2:])
    assert set(cases[-2:]) < chosen < set(cases)
    assert len(chosen) <= 15
    for one, other in combinations(range(4), 2):
        assert {(each[one], each[other]) for each in chosen} == {(each[one], each[other]) for each in cases}


def test_the_timer_passes_a_failure_on():
    timed = tiers.LISTS_PATH.parents[1] / "etc" / "dev" / "timed"
    done = subprocess.run([sys.executable, timed, "it", "sh", "-c", "exit 3"], capture_output=True, text=True)
    assert (done.returncode, done.stdout.startswith("it took ")) == (3, True)
