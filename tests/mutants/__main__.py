"""Removes each permission check, checksum check and fsync in turn, and fails unless a test detects it."""

import argparse
import ast
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from tests.mutants.rules import Mutant
from tests.mutants.search import Search
from tests.mutants.source import instrument, load
from tests.mutants.worker import Worker, WorkerFailed

PYTEST_OPTIONS = (
    *("-q", "--tier=all", "--tb=line", "--assert=plain", "-p", "no:cacheprovider"),
    *(f"--ignore=tests/{name}" for name in ("browser", "manual", "mutants", "simulation")),
)
REPOSITORY = Path(__file__).resolve().parents[2]


def parse_arguments(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("only", nargs="*", help="part of a file or function name, or tests/model for its mutants")
    parser.add_argument("--since", metavar="COMMIT", help="only the files that changed since branching from it")
    parser.add_argument("--minutes", type=float, default=math.inf, help="limit the search beyond the hints")
    parser.add_argument("--workers", type=int, default=min(len(os.sched_getaffinity(0)) + 1, 8))
    parser.add_argument("--list", action="store_true", help="print the mutants without checking them")
    return parser.parse_args(arguments)


def changed_files(root: Path, commit: str) -> set[str]:
    """Return the files that changed since the merge base with a commit, including uncommitted and new ones."""
    commands = (["diff", "--name-only", "--merge-base", commit, "--"], ["ls-files", "-o", "--exclude-standard"])
    return {
        file
        for each in commands
        for file in subprocess.check_output(["git", *each], cwd=root, text=True).split("\n")
    }


@contextmanager
def workers(root: Path, trees: dict[str, ast.Module], mutants: list[Mutant], count: int) -> Iterator[list[Worker]]:
    """Start workers in an instrumented copy of the repository."""
    with tempfile.TemporaryDirectory(prefix="mutants-", ignore_cleanup_errors=True) as top, ExitStack() as stack:
        copy = Path(top) / "repository"
        os.chmod(top, 0o755)  # some tests run commands as another user
        shutil.copytree(root, copy, symlinks=True, ignore=shutil.ignore_patterns(".*", "dist", "_build"))
        for file in root.glob(".python-version"):
            shutil.copy(file, copy)
        instrument(trees, mutants, copy)
        yield [stack.enter_context(closing(Worker(copy, number, PYTEST_OPTIONS))) for number in range(count)]


def check(search: Search, minutes: float) -> None:
    """Run the search and print the mutants that remain."""
    with suppress(KeyboardInterrupt):
        search.try_hints()
        if search.pending:
            print("Searching all tests for these mutants. Ctrl-C stops.", *search.pending, sep="\n  ", flush=True)
            search.deadline = time.monotonic() + 60 * minutes
            search.try_others()
    for mutant in search.pending:
        print(search.verdict(mutant))


def merged_hints(old: dict, new: dict, unselected: list[Mutant]) -> dict[str, list[str]]:
    """Replace the hints of the functions that were checked completely, and drop those of deleted functions."""
    kept = {each.function: {*old.get(each.function, ()), *new.get(each.function, ())} for each in unselected}
    return {function: sorted(tests) for function, tests in sorted((new | kept).items()) if tests}


def main(arguments: list[str], root: Path = REPOSITORY) -> int:
    """Check the selected mutants, and return the exit status."""
    options, started = parse_arguments(arguments), time.monotonic()
    trees = {str(path.relative_to(root)): ast.parse(path.read_text()) for path in root.glob("callfs/**/*.py")}
    files = changed_files(root, options.since) if options.since else trees
    mutants, exempt, stale = load(trees, tomllib.loads((root / "tests/mutants/mutants.toml").read_text()))

    def is_selected(each: Mutant) -> bool:
        names = f"{each.file} {each.function} {each.tests}"
        return each.file in files and any(text in names for text in options.only or [""])

    selected, missed = list(filter(is_selected, mutants)), 0
    if options.list:
        print(*selected, sep="\n")
    elif selected:
        print(f"Checking {len(selected)} mutants. The hinted tests first run without them.", flush=True)
        path = root / "tests/mutants/hints.json"
        hints = json.loads(path.read_text()) if path.exists() else {}
        with workers(root, trees, selected, options.workers) as pool:
            search = Search(selected, pool, hints)
            check(search, options.minutes)
        hints = merged_hints(hints, search.new_hints(), [each for each in mutants if not is_selected(each)])
        path.write_text(json.dumps(hints, indent=1) + "\n")
        missed, seconds = len(search.pending), time.monotonic() - started
        print(
            f"{len(search.detected)} of {len(selected)} mutants were detected in {seconds:.0f} s."
            f" Another {sum(map(is_selected, exempt))} are exempt."
        )
    else:
        print("The selection has no mutants.")
        missed = not options.since  # a change need not contain a check, but a name without one is probably a typo
    for message in stale:
        print(f"STALE     {message}")
    return 1 if missed or stale else 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (WorkerFailed, subprocess.CalledProcessError) as error:
        sys.exit(f"{error}\nThe mutants could not be checked.")
