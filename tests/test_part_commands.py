"""The commands that run a part, advance it and record costs, in a repository of their own."""

import json
import shutil
import subprocess
import sys

import pytest

from tests import costs, parts, tiers

COSTLY = {f"test_costly_{number}.py" for number in range(9)}
ALWAYS = {"test_cheap.py", "test_crash.py"}


class Project:
    """A repository with this selection of tests, in which two parts have been recorded."""

    def __init__(self, root):
        self.root, self.tests = root, root / "tests"
        self.tests.mkdir(parents=True)
        (root / ".ci").mkdir()
        (root / ".gitignore").write_text("__pycache__")
        (self.tests / "__init__.py").touch()
        for module in (costs, parts, tiers):
            shutil.copy(module.__file__, self.tests)
        (self.tests / "tiers.toml").write_text('core = ["test_core.py"]\nevery_part = ["test_crash.py"]')
        for name in COSTLY | ALWAYS:
            self.edit(name)
        self.record(dict.fromkeys(COSTLY, 10) | {"test_crash.py": 99, "test_cheap.py": 9.9})
        self.git("init", "--quiet")
        for part in (3, 4):
            (root / ".ci/part").write_text(f"{part}\n")
            self.commit()

    def git(self, *arguments):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message=change")

    def edit(self, name, text="def test_it(): ...\n"):
        with (self.tests / name).open("a") as file:
            file.write(text)

    def recorded(self):
        return json.loads((self.tests / "costs.json").read_text())

    def record(self, seconds):
        (self.tests / "costs.json").write_text(json.dumps(seconds))

    def python(self, *arguments):
        return subprocess.run([sys.executable, "-m", *arguments], cwd=self.root, capture_output=True, text=True)

    def pytest(self, *arguments):
        plugins = ["--disable-plugin-autoload", "-p", "tests.tiers", "-p", "tests.parts", "-p", "no:cacheprovider"]
        return self.python("pytest", *plugins, "--tier=system", "-q", *arguments)

    def advance(self):
        done = self.python("tests.parts")
        assert done.returncode == 0, done.stderr

    def run_of_ci(self):
        """Return the files that CI would run."""
        done = self.pytest("--collect-only", f"--part={int((self.root / '.ci/part').read_text())}")
        assert done.returncode == 0, done.stdout + done.stderr
        return {line.partition("::")[0].removeprefix("tests/") for line in done.stdout.splitlines() if "::" in line}


@pytest.fixture
def project(tmp_path, needs_tools):
    return Project(tmp_path / "project")


def files_of(part):
    return ALWAYS | {name for name in COSTLY if parts.part_of(name) == part}


def test_each_costly_file_gets_its_turn_although_the_costs_change(project):
    runs = []
    for step in range(4):
        project.record(
            project.recorded() | {name: 10 + (number + step) % 4 * 50 for number, name in enumerate(COSTLY)}
        )
        project.advance()
        project.commit()
        runs.append(project.run_of_ci())
    assert all(run >= ALWAYS for run in runs)
    assert sorted(name for run in runs for name in run - ALWAYS) == sorted(COSTLY)


def test_a_changed_file_runs_until_a_part_has_included_the_change(project):
    changed = min(COSTLY - files_of(4) - files_of(1) - files_of(2))
    project.edit(changed)
    assert project.run_of_ci() == files_of(4) | {changed}
    project.commit()
    project.advance()
    project.advance()  # a repetition skips no part
    assert project.run_of_ci() == files_of(1) | {changed}
    project.commit()
    assert project.run_of_ci() == files_of(1) | {changed}
    project.advance()
    assert project.run_of_ci() == files_of(2)


def test_a_new_or_renamed_file_runs_and_must_be_measured_before_the_next_part(project):
    project.edit("test_new.py")
    project.git("mv", f"tests/{min(COSTLY - files_of(4))}", "tests/test_renamed.py")
    assert project.run_of_ci() == files_of(4) | {"test_new.py", "test_renamed.py"}
    done = project.python("tests.parts")
    assert (done.returncode, "'make costs'" in done.stderr, "test_new.py" in done.stderr) == (1, True, True)
    assert (project.root / ".ci/part").read_text() == "4\n"


def test_a_part_is_refused_without_the_history(project, tmp_path):
    project.advance()
    project.commit()
    project.git("clone", "--quiet", "--depth=2", f"file://{project.root}", tmp_path / "shallow")
    project.root = tmp_path / "shallow"
    for cause in ("git fetch --unshallow", "not a git repository"):
        done = project.pytest("--part=1")
        assert (done.returncode, cause in done.stderr) == (pytest.ExitCode.USAGE_ERROR, True), done.stderr
        shutil.rmtree(project.root / ".git", ignore_errors=True)


@pytest.mark.root
def test_the_new_and_changed_files_are_measured(project):
    before = project.recorded()
    project.edit(
        "test_new.py", "from tests import costs\ndef test_it(): [costs.probe_seconds() for _ in range(100)]"
    )
    project.edit("test_core.py")
    project.edit("test_empty.py", "")
    project.edit("test_costly_0.py")
    done = project.pytest("-p", "tests.costs", "-p", "xdist.plugin", "-n1", "--changed-files")
    assert done.returncode == 0, done.stdout + done.stderr
    after = project.recorded()
    assert after.pop("test_new.py") > 0
    assert after.pop("test_core.py") == after.pop("test_empty.py") == 0
    assert after.pop("test_costly_0.py") < before.pop("test_costly_0.py")
    assert after == before


@pytest.mark.root
def test_a_measurement_fails_beyond_the_limit(project):
    project.record(project.recorded() | {"test_crash.py": costs.MAX_TOTAL_SECONDS})
    done = project.pytest("-p", "tests.costs", "tests/test_cheap.py")
    assert (done.returncode, "Make other tests cheaper" in done.stdout) == (1, True)
