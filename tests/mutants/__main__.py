"""Applies each mutant to a temporary copy of the repository, and fails unless the mutant's test fails."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import cache_from_source
from pathlib import Path

import pytest

from tests.mutants.table import REPOSITORY, Mutant, load


def run_tests(copy: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run pytest on the copy. ``PYTHONPATH`` takes precedence over the editable installation, also in daemons."""
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(copy)}
    return subprocess.run(command, cwd=copy, env=environment, capture_output=True, text=True)


@contextmanager
def applied(mutant: Mutant, copy: Path) -> Iterator[None]:
    """Apply a mutant to the copy for the duration of the context."""
    path = copy / mutant.file

    def write(source: str) -> None:
        path.write_text(source)
        # Python would reuse the bytecode of a version that has the same size and was written in the same second.
        Path(cache_from_source(str(path))).unlink(missing_ok=True)

    original = path.read_text()
    write(mutant.apply(original))
    try:
        yield
    finally:
        write(original)


def check(mutants: list[Mutant], copy: Path) -> bool:
    """Print the result for each mutant, and return whether all were detected."""
    print("Running the tests without mutants.", flush=True)
    baseline = run_tests(copy, *dict.fromkeys(mutant.test for mutant in mutants))
    if baseline.returncode != pytest.ExitCode.OK:
        print(f"{baseline.stdout}{baseline.stderr}The tests fail without mutants. Fix them first.")
        return False
    missed = 0
    for mutant in mutants:
        with applied(mutant, copy):
            # The default method of timing out cannot end a thread that the mutant has put in an endless loop.
            result = run_tests(copy, "-x", "--timeout-method=thread", mutant.test)
        if result.returncode == pytest.ExitCode.TESTS_FAILED:
            print(f"detected  {mutant}", flush=True)
        else:
            missed += 1
            print(f"MISSED    {mutant}\n{mutant.test} did not fail:\n{result.stdout}{result.stderr}", flush=True)
    print(f"{len(mutants) - missed} of {len(mutants)} mutants were detected.")
    return not missed


def main() -> int:
    """Check the selected mutants, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("only", nargs="*", help="check only the mutants whose file or test contains such a text")
    only = parser.parse_args().only or [""]
    mutants = [each for each in load() if each.test and any(text in f"{each.file} {each.test}" for text in only)]
    if not mutants:
        parser.error(f"no mutant matches {' or '.join(only)}")
    with tempfile.TemporaryDirectory(prefix="callfs-mutants-") as directory:
        copy = Path(directory) / "repository"
        shutil.copytree(REPOSITORY, copy, symlinks=True, ignore=shutil.ignore_patterns(".*", "dist", "_build"))
        return 0 if check(mutants, copy) else 1


if __name__ == "__main__":
    sys.exit(main())
