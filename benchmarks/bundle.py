"""Compares later starts of the self-contained file with those of this virtual environment. Lower is better."""

import platform
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from tests.support.forking import child_environment

_STARTS = 3


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Build the file, and run a light command and one that imports the server. Both sides have bytecode."""
    source = Path(__file__).parent.parent
    subprocess.run(["make", "--silent", "bundle"], cwd=source, stdout=sys.stderr, check=True)
    file = source / "dist" / f"callfs-linux-{platform.machine()}"
    environment = child_environment({"XDG_DATA_HOME": str(directory)})
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    # For root, the file would unpack itself into /opt.
    (directory / "id").write_text("#!/bin/sh\necho 1000\n")
    (directory / "id").chmod(0o755)
    environment["PATH"] = f"{directory}:{environment['PATH']}"
    for arguments in (["--version"], ["fsck", "--help"]):
        new, old = (
            partial(_milliseconds, [str(program), *arguments], environment)
            for program in (file, Path(sys.executable).with_name("callfs"))
        )
        new(), old()
        yield compare(f"callfs {' '.join(arguments)}", interleave_pair(scale.load_rounds, new, old), "ms", "venv")


def _milliseconds(command: list[str], environment: Mapping[str, str]) -> float:
    start = time.perf_counter()
    for _ in range(_STARTS):
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    return 1000 * (time.perf_counter() - start) / _STARTS
