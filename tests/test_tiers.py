"""The selection of tests: CI runs each test once, and the core tier imports only its own files."""

import argparse
import os
import shutil
import subprocess
import sys
from collections import Counter
from fnmatch import fnmatch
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
    names = tiers.all_files()
    assert names >= tiers.CORE_FILES
    assert [each for each in tiers.LISTS["critical"] if not any(fnmatch(name, each) for name in names)] == []


def test_ci_always_runs_the_previous_release():
    fixture = "released_" + "code"
    users = {name for name in tiers.all_files() if fixture in (tiers.LISTS_PATH.parent / name).read_text()}
    assert users
    assert [name for name in users if not tiers.is_critical(name)] == []


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("", "core:plain"),
        ("--tier system", "core:server crash:plain crash:server rest:plain rest:server"),
        (".", "core:plain crash:plain rest:plain"),
        ("--tier system --shard 1/2", "rest:plain rest:server"),
        ("--tier system --shard 2/2", "core:server crash:plain crash:server"),
        ("--tier system --half 1", "crash:plain crash:server rest:plain rest:server"),
        ("--tier system --half 2", "core:server crash:plain crash:server"),
        ("test_rest.py", "rest:plain rest:server rest:variant"),
    ],
)
def test_tiers(tmp_path, arguments, expected):
    shutil.copy(tiers.__file__, tmp_path)
    (tmp_path / "tiers.toml").write_text('core = ["test_core.py"]\ncritical = ["*crash*"]')
    for name in ("core", "crash", "rest"):
        (tmp_path / f"test_{name}.py").write_text(SAMPLE)
    options = f"--disable-plugin-autoload -p tiers --collect-only -qs {arguments}".split()
    lines = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options], cwd=tmp_path, text=True
    ).splitlines()
    assert [line.replace("test_", "").replace(".py:", "") for line in lines if "::" in line] == expected.split()
    imported = {line.removeprefix("imported test_") for line in lines if line.startswith("imported")}
    assert imported == {each.partition(":")[0] for each in expected.split()}


@pytest.mark.parametrize("count", [1, 2, 4, 8])
def test_every_file_is_in_one_shard_and_the_shards_have_similar_sizes(count):
    sizes = Counter(tiers.shard_of(name, count) for name in tiers.all_files())
    assert sorted(sizes) == list(range(1, count + 1))
    assert max(sizes.values()) < 2 * min(sizes.values())


@pytest.mark.tools
def test_the_commit_chooses_the_half(tmp_path):
    (tmp_path / ".ci").mkdir()
    shutil.copy(tiers.LISTS_PATH.parents[1] / ".ci/run", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text("test test-system:\n\t@echo $@ $(HALF)\n")
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run([*git, "init", "--quiet"], check=True)
    halves = set()
    while halves != {1, 2}:
        subprocess.run([*git, "commit", "--quiet", "--allow-empty", "--message", "another"], check=True)
        halves.add(half := int(subprocess.check_output([*git, "rev-parse", "HEAD"]), 16) % 2 + 1)
        output = subprocess.check_output(["bash", tmp_path / ".ci/run"], env={"PATH": os.defpath}, text=True)
        assert output == f"test\ntest-system {half}\n"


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
