"""The selection of tests: CI runs each test once, and the core tier imports only its own files."""

import shutil
import subprocess
import sys

import pytest

from tests import tiers
from tests.coverage.selection import Measurement, select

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
        ("test_other.py", "other:plain other:server other:variant"),
    ],
)
def test_tiers(tmp_path, arguments, expected):
    shutil.copy(tiers.__file__, tmp_path)
    (tmp_path / "tiers.toml").write_text(
        'required = []\nlibraries = ["test_library.py"]\nselected = ["test_core.py"]'
    )
    for name in ("core", "library", "other"):
        (tmp_path / f"test_{name}.py").write_text(SAMPLE)
    options = f"--disable-plugin-autoload -p tiers --collect-only -qs {arguments}".split()
    lines = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options], cwd=tmp_path, text=True
    ).splitlines()
    assert [line.replace("test_", "").replace(".py:", "") for line in lines if "::" in line] == expected.split()
    imported = {line.removeprefix("imported test_") for line in lines if line.startswith("imported")}
    assert imported == {each.partition(":")[0] for each in expected.split()}


def test_the_core_gets_the_most_new_branches_per_second():
    files = {
        "kept": (2, "ab"),
        "redundant": (1, "abc"),
        "cheap": (1, "cde"),
        "large": (6, "fghi"),
        "rest": (2, "j"),
    }
    measurements = {name: Measurement(seconds, frozenset(branches)) for name, (seconds, branches) in files.items()}
    assert select(measurements, ["kept"], 100) == ["cheap", "large", "rest"]
    assert select(measurements, ["kept"], 8) == ["cheap", "rest"]
    with pytest.raises(ValueError, match="exceed the budget by 1 s"):
        select(measurements, ["kept"], 1)


def test_the_timer_passes_a_failure_on():
    timed = tiers.LISTS_PATH.parents[1] / "etc" / "dev" / "timed"
    done = subprocess.run([sys.executable, timed, "it", "sh", "-c", "exit 3"], capture_output=True, text=True)
    assert (done.returncode, done.stdout.startswith("it took ")) == (3, True)
