"""``make release`` refuses a version, changelog or tag that does not agree with the others."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from callfs import __version__
from etc.dev import check_release
from tests.support.releases import REVISIONS

SOURCE = Path(__file__).parents[1]
UNRELEASED = "Unreleased\n----------\n\n"


def section(version: str, date: str = "Released on 2027-01-31.", changes: str = "- A change.") -> str:
    return f"{version}\n{'-' * len(version)}\n\n{date}\n\nAdded\n~~~~~\n\n{changes}\n\n"


def problems(version: str, sections: str, debian_version: str, tag: str | None) -> list[str]:
    changelog = f"Changelog\n=========\n\n{sections}{section('0.4.0')}"
    return list(check_release.problems(version, changelog, f"callfs ({debian_version}) unstable", tag))


@pytest.mark.parametrize(
    ("version", "sections", "debian_version", "tag"),
    [
        pytest.param("0.5.0.dev0", UNRELEASED, "0.5.0~dev0", None, id="development"),
        pytest.param("0.5.0", section("0.5.0"), "0.5.0", None, id="final"),
        pytest.param("0.10.0", section("0.10.0"), "0.10.0", "v0.10.0", id="tagged"),
    ],
)
def test_accepted(version: str, sections: str, debian_version: str, tag: str | None) -> None:
    assert problems(version, sections, debian_version, tag) == []


REFUSED = [
    ("0.5", section("0.5"), "0.5", None, "to the form 1.2.3"),
    ("0.5.0.dev0", UNRELEASED, "0.5.0~dev0", "v0.5.0.dev0", "is a development version"),
    ("0.5.0", section("0.5.0"), "0.5.0", "v0.5.1", "Name it v0.5.0"),
    ("0.5.0.dev0", UNRELEASED, "0.5.0.dev0", None, "must be for 0.5.0~dev0"),
    ("0.5.0.dev0", "", "0.5.0~dev0", None, "must be 'Unreleased'"),
    ("0.4.0", UNRELEASED, "0.4.0", None, "must be '0.4.0'"),
    ("0.4.0.dev0", UNRELEASED, "0.4.0~dev0", None, "0.4.0 is already released"),
    ("0.5.0", section("0.5.0") + UNRELEASED, "0.5.0", None, "is not a release"),
    ("0.5.0", section("0.5.0", date=""), "0.5.0", None, "Released on"),
    ("0.5.0", section("0.5.0", date="Released on 2027-02-30."), "0.5.0", None, "YYYY-MM-DD"),
    ("0.5.0", section("0.5.0", changes=""), "0.5.0", None, "is empty"),
]


@pytest.mark.parametrize(
    ("version", "sections", "debian_version", "tag", "message"), REFUSED, ids=[case[-1] for case in REFUSED]
)
def test_refused(version: str, sections: str, debian_version: str, tag: str | None, message: str) -> None:
    (problem,) = problems(version, sections, debian_version, tag)
    assert message in problem


def check_source(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, check_release.__file__, *options]
    return subprocess.run(command, cwd=SOURCE, capture_output=True, text=True)


def test_source_passes() -> None:
    done = check_source()
    assert done.returncode == 0, done.stderr


def test_every_earlier_release_has_a_revision() -> None:
    """The tests would otherwise keep upgrading from an older release than the previous one."""
    released = re.findall(r"(?m)^(\d\S+)\n-{4,}$", (SOURCE / "CHANGELOG.rst").read_text())
    assert list(REVISIONS) == [each for each in reversed(released) if each != __version__]


def test_wrong_tag_fails_the_command() -> None:
    done = check_source("--tag", "v0.0.0")
    assert done.returncode == 1
    assert "tag" in done.stderr
