"""
The pytest plugin that leaves most of the costly system test files out of one run of CI.

``--part n`` runs these files of the tier:

- those that are cheap, or have no recorded cost;
- those in the list ``every_part`` of ``tiers.toml``;
- those that differ from the commit that recorded the previous part;
- those whose name falls into part ``n``.

``.ci/part`` records the part that CI runs. ``python -m tests.parts`` advances it.
"""

import argparse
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


class NoHistory(pytest.UsageError):
    """Raised if Git cannot tell which parts were recorded, or which files have changed since."""

    def __init__(self, reason):
        super().__init__(f"cannot read the history of .ci/part: {reason}. Plain 'make test-system' needs none.")


def part_of(name):
    """Return a file's part. It depends only on the name, so that no change of the costs can skip a file's turn."""
    return PARTS[hashlib.sha256(name.encode()).digest()[0] % len(PARTS)]


def left_out(part, costs, changed):
    """Return the names of the files that a part does not run."""
    costly = {name for name, seconds in costs.items() if seconds >= COSTLY_SECONDS}
    return {name for name in costly - set(LISTS["every_part"]) - changed if part_of(name) != part}


def _git(*arguments):
    """Return the output of a Git command that runs in the directory of the tests."""
    try:
        done = subprocess.run(["git", *arguments], cwd=_TESTS, capture_output=True, text=True)
    except OSError as error:
        raise NoHistory(f"cannot run git: {error.strerror}") from None
    if done.returncode:
        raise NoHistory(done.stderr.strip().partition("\n")[0])
    return done.stdout


def _changed_since_recording(age):
    """Return the test files that differ from a commit that recorded a part. The newest of those has the age 0."""
    # The oldest commit of a shallow clone would appear to have recorded a part.
    if _git("rev-parse", "--is-shallow-repository").strip() == "true":
        raise NoHistory("this clone is shallow; run 'git fetch --unshallow'")
    commits = _git("log", f"--max-count={age + 1}", "--format=%H", "--", PART_PATH).split()
    if len(commits) <= age:
        raise NoHistory("no commit has recorded an earlier part; run 'make next-part'")
    tracked = _git("diff", "-z", "--name-only", "--relative", "--no-renames", commits[age])
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard")
    return set((tracked + untracked).split("\0")) & all_files()


def _committed_part():
    return _git("show", "HEAD:../.ci/part").strip()


def changed_since_previous_part():
    """Return the changed test files. Committing them, or the new part, does not change the result."""
    return _changed_since_recording(1 if PART_PATH.read_text().strip() == _committed_part() else 0)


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
        changed = changed_since_previous_part()
        config.stash[_LEFT_OUT] = left_out(part, json.loads(COSTS_PATH.read_text()), changed) & all_files()


def pytest_ignore_collect(collection_path, config):
    return name_of(collection_path) in config.stash[_LEFT_OUT] or None  # False would overrule the other plugins


def pytest_terminal_summary(terminalreporter, config):
    if (part := config.getoption("part")) is not None:
        terminalreporter.section(f"part {part} of {len(PARTS)}")
        terminalreporter.line(f"{len(config.stash[_LEFT_OUT])} costly test files run only in the other parts.")


def main():
    """Record the part that follows the committed one. Repeating this before a commit therefore skips none."""
    argparse.ArgumentParser("python -m tests.parts", description=main.__doc__).parse_args()
    if missing := sorted(unmeasured_files()):
        sys.exit(f"The part was not advanced. Run 'make costs' first, to record the cost of {', '.join(missing)}.")
    try:
        part = int(_committed_part()) % len(PARTS) + 1
    except (NoHistory, ValueError) as error:
        sys.exit(f"The part was not advanced: {error}")
    PART_PATH.write_text(f"{part}\n")
    print(f"CI now runs part {part} of {len(PARTS)}. Commit .ci/part.")


if __name__ == "__main__":
    main()
