"""
The pytest plugin that leaves most of the costly system test files out of one run of CI.

``--part n`` runs these files of the tier:

- those that are cheap, or have no recorded cost;
- those in the list ``every_part`` of ``tiers.toml``;
- those that differ from the commit that recorded the previous part;
- those whose name falls into part ``n``.

``.ci/part`` records the part that CI runs. ``python -m tests.parts`` advances it.
"""

import hashlib
import json
import subprocess
import sys

import pytest

from tests.tiers import COSTS_PATH, LISTS, all_files, name_of

PARTS = (1, 2, 3, 4)
COSTLY_SECONDS = 10

_TESTS = COSTS_PATH.parent
PART_PATH = _TESTS.parent / ".ci" / "part"

_LEFT_OUT = pytest.StashKey[set]()


class NoHistory(Exception):
    """Raised if Git cannot tell which files have changed."""

    def __init__(self, reason):
        super().__init__(
            f"cannot find the test files that have changed: {reason}. Use a Git clone with its history; "
            "'git fetch --unshallow' completes a shallow one. Plain 'make test-system' runs all files."
        )


def part_of(name):
    """Return a file's part. It depends only on the name, so that no change of the costs can skip a file's turn."""
    return PARTS[hashlib.sha256(name.encode()).digest()[0] % len(PARTS)]


def left_out(part, costs, changed):
    """Return the names of the files that a part does not run."""
    costly = {name for name, seconds in costs.items() if seconds >= COSTLY_SECONDS}
    return {name for name in costly - set(LISTS["every_part"]) - changed if part_of(name) != part}


def _git(command, *arguments):
    """Return the NUL-terminated items that a Git command prints."""
    try:
        done = subprocess.run(["git", command, "-z", *arguments], cwd=_TESTS, capture_output=True, text=True)
    except OSError as error:
        raise NoHistory(f"cannot run git: {error.strerror}") from None
    if done.returncode:
        raise NoHistory(done.stderr.strip().partition("\n")[0])
    return done.stdout.split("\0")[:-1]


def _changed_since_recording(age):
    """Return the test files that differ from a commit that recorded a part. The newest of those has the age 0."""
    commits = _git("log", f"--max-count={age + 1}", "--format=%H", "--", PART_PATH)
    if len(commits) <= age:
        raise NoHistory("no commit has recorded an earlier part")
    tracked = _git("diff", "--name-only", "--relative", "--no-renames", commits[age])
    return {*tracked, *_git("ls-files", "--others", "--exclude-standard")} & all_files()


def changed_since_previous_part():
    """Return the changed test files. Committing them, or the new part, does not change the result."""
    is_part_committed = not _git("diff", "--name-only", "HEAD", "--", PART_PATH)
    return _changed_since_recording(1 if is_part_committed else 0)


def unmeasured_files():
    """Return the test files that have no recorded cost."""
    return all_files() - json.loads(COSTS_PATH.read_text()).keys()


def files_to_measure():
    """Return the test files whose cost is missing, or may have changed since the part was last advanced."""
    return unmeasured_files() | _changed_since_recording(0)


def pytest_addoption(parser):
    parser.addoption("--part", type=int, choices=PARTS, help="run one of CI's parts; see tests/parts.py")


def pytest_configure(config):
    config.stash[_LEFT_OUT] = set()
    if (part := config.getoption("part")) is not None:
        try:
            changed = changed_since_previous_part()
        except NoHistory as error:
            raise pytest.UsageError(str(error)) from None
        config.stash[_LEFT_OUT] = left_out(part, json.loads(COSTS_PATH.read_text()), changed) & all_files()


def pytest_ignore_collect(collection_path, config):
    return name_of(collection_path) in config.stash[_LEFT_OUT] or None  # False would overrule the other plugins


def pytest_terminal_summary(terminalreporter, config):
    if (part := config.getoption("part")) is not None:
        terminalreporter.section(f"part {part} of {len(PARTS)}")
        terminalreporter.line(f"{len(config.stash[_LEFT_OUT])} costly test files run only in the other parts.")


def advance():
    """Record the next part, unless a file's cost is unknown."""
    if missing := sorted(unmeasured_files()):
        sys.exit(f"The part was not advanced. Run 'make costs' first, to record the cost of {', '.join(missing)}.")
    part = int(PART_PATH.read_text()) % len(PARTS) + 1
    PART_PATH.write_text(f"{part}\n")
    print(f"CI now runs part {part} of {len(PARTS)}. Commit .ci/part.")


if __name__ == "__main__":
    advance()
