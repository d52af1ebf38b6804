"""A release is refused if its version, changelogs, tag or files disagree, and its workflow can be rehearsed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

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


def test_the_previous_release_has_a_revision() -> None:
    """The tests would otherwise keep upgrading from an older release than the previous one."""
    released = re.findall(r"(?m)^(\d\S+)\n-{4,}$", (SOURCE / "CHANGELOG.rst").read_text())
    assert [each for each in released if each != __version__][:1] in ([], list(REVISIONS)[-1:])


def test_wrong_tag_fails_the_command() -> None:
    done = check_source("--tag", "v0.0.0")
    assert done.returncode == 1
    assert "tag" in done.stderr


@pytest.fixture
def files(tmp_path):
    for name in check_release.release_files("1.2.3"):
        (tmp_path / name).write_text(name)
    subprocess.run("sha256sum callfs* >SHA256SUMS", shell=True, cwd=tmp_path, check=True)
    return tmp_path


@pytest.mark.tools
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("rm callfs-1.2.3-sources.tar", "sources.tar is missing"),
        ("touch callfs-1.2.2.tar.gz", "1.2.2.tar.gz is not part"),
        ("echo >>callfs-linux-aarch64", "SHA256SUMS does not match"),
    ],
)
def test_only_a_complete_release_is_published(files, command, message):
    assert list(check_release.file_problems("1.2.3", files)) == []
    subprocess.run(command, shell=True, cwd=files, check=True)
    (problem,) = check_release.file_problems("1.2.3", files)
    assert message in problem


def workflow(name):
    return yaml.safe_load((SOURCE / ".github/workflows" / name).read_text())


def prerequisites(jobs, name):
    needs = jobs[name].get("needs", [])
    direct = [needs] if isinstance(needs, str) else needs
    return {*direct, *(each for need in direct for each in prerequisites(jobs, need))}


def test_a_manual_run_builds_everything_and_publishes_nothing():
    release = workflow("release.yml")
    assert "workflow_dispatch" in release[True]  # YAML reads the key "on" as a boolean
    rehearsed = [job for job in release["jobs"].values() if job.get("if") != "github.event_name == 'push'"]
    assert not [job for job in rehearsed if "permissions" in job]
    targets = {word for job in rehearsed for step in job.get("steps", ()) for word in step.get("run", "").split()}
    assert {"check-variables", "packages", "bundle", "complete-release", "check-release-files", "image"} <= targets
    assert not [each for each in targets if "publish" in each]


def test_the_files_wait_only_for_their_builds_and_the_tests_on_linux():
    jobs = workflow("release.yml")["jobs"]
    assert prerequisites(jobs, "publish-files") == {"test", "files", "packages", "bundle"}
    assert all(job["runs-on"].startswith("ubuntu") for job in workflow("ci.yml")["jobs"].values())


@pytest.mark.parametrize("name", ["ci.yml", "release.yml", "weekly.yml"])
def test_every_job_installs_the_shipped_python_before_it_runs_make(name):
    for job in workflow(name)["jobs"].values():
        steps = [step.get("uses") or step["run"] for step in job.get("steps", ())]
        for index, step in enumerate(steps):
            if step.startswith("make ") and step != "make check-variables":
                assert "./.github/actions/python" in steps[:index]


def test_the_release_tools_are_locked():
    pins = re.findall(r"(?m)^(\S+) == (\S+)$", (SOURCE / "etc/dev/release-requirements.txt").read_text())
    locked = re.findall(r"(?m)^(\S+)==(\S+)", (SOURCE / "etc/dev/release-lock.txt").read_text())
    assert pins
    assert set(pins) <= set(locked), "run 'make lock-tools'"


def test_the_first_job_gets_every_variable():
    release = workflow("release.yml")
    first = next(iter(release["jobs"].values()))
    assert set(re.findall(r"vars\.(\w+)", str(release))) == set(first["steps"][-1]["env"]) == {"REGISTRY"}


@pytest.mark.tools
def test_a_missing_variable_is_named():
    done = subprocess.run(["make", "check-variables", "REGISTRY="], cwd=SOURCE, capture_output=True, text=True)
    assert done.returncode
    assert "REGISTRY is missing" in done.stderr
    subprocess.run(["make", "check-variables", "REGISTRY=registry.test"], cwd=SOURCE, check=True)
