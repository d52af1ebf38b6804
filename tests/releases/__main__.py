"""Extracts a release and records its data. This module imports nothing from the working tree's ``callfs``."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
REPOSITORY = PACKAGE.parents[1]


def git(*arguments):
    """Return the output of a Git command."""
    return subprocess.check_output(["git", *arguments], cwd=REPOSITORY)


def record(commit, tree, output):
    """Extract a commit into ``tree``, and run today's scenario with the commit's own code and test helpers."""
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=git("archive", commit), check=True)
    shutil.copytree(PACKAGE, tree / "tests/releases", dirs_exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CALLFS_")}
    environment["PYTHONPATH"] = str(tree)
    subprocess.run([sys.executable, "-m", "tests.releases.sample", output], cwd=tree, env=environment, check=True)


def main():
    """Create the directory of a release. A failed run leaves nothing behind."""
    parser = argparse.ArgumentParser("python -m tests.releases", description="Record a release in tests/data.")
    parser.add_argument("commit", help="the released commit or its tag")
    parser.add_argument("--number", type=int, help="the N in format-N; defaults to the N in the version 0.N.x")
    arguments = parser.parse_args()
    commit = git("rev-parse", "--verify", f"{arguments.commit}^{{commit}}").decode().strip()
    version = re.search(r'__version__ = "(.+)"', git("show", f"{commit}:callfs/__init__.py").decode())[1]
    major, minor, *_ = version.split(".")
    if arguments.number is None and major != "0":
        parser.error(f"version {version} needs --number")
    target = REPOSITORY / f"tests/data/format-{arguments.number or minor}"
    if target.exists():
        parser.error(f"{target} exists, and released data is never regenerated; for a new release, use --number")
    with tempfile.TemporaryDirectory(prefix="callfs-") as name:
        output = Path(name, "output")
        record(commit, Path(name, "tree"), output)
        (output / "release.json").write_text(json.dumps({"version": version, "commit": commit}, indent=1) + "\n")
        shutil.copytree(output, target)
    print(f"Recorded {version} in {target}.")


if __name__ == "__main__":
    main()
