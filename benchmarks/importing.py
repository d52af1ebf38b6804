"""
Measures ``callfs import`` from a local directory, including the start of the command.

The source is in the page cache. A small file passes through the command, a worker and a metadata transaction,
whereas ``cp`` needs a few system calls.
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import MIB, Figure, Scale, compare, interleave_pair
from benchmarks.servers import daemon
from benchmarks.subjects import NEW_CONFIGURATION
from tests.support.daemon import Daemon
from tests.support.forking import child_environment

_FILES_PER_DIRECTORY = 100
_LARGE_FILES = 4
REPORTING_MEMORY = """
import atexit, runpy
atexit.register(lambda: print(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]))
runpy.run_module("callfs", run_name="__main__")
"""
_numbers = itertools.count()


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare small files with ``cp -a`` and ``sync``, and large ones with ``sha256sum``."""
    count, small, large = scale.directory_entries // 5, directory / "small", directory / "large"
    _write_small_files(small, count, _FILES_PER_DIRECTORY)
    large.mkdir()
    for number in range(_LARGE_FILES):
        (large / str(number)).write_bytes(os.urandom(scale.large_bytes // _LARGE_FILES))
    with daemon(directory / "node", NEW_CONFIGURATION) as (node, _):
        rates = interleave_pair(
            scale.rounds,
            lambda: count / _import(node, small)[0],
            lambda: count / _run("sh", "-c", 'cp -a "$0" "$1" && sync', small, directory / str(next(_numbers)))[0],
        )
        yield compare(f"import of {count:,} small files", rates, "files/s", "cp -a and sync")
        size = scale.large_bytes / MIB
        rates = interleave_pair(
            scale.rounds,
            lambda: size / _import(node, large)[0],
            lambda: size / _run("sha256sum", *large.iterdir())[0],
        )
        yield compare("import of large files", rates, "MiB/s", "sha256sum")


def measure_memory(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the peak memory for many files with that for a tenth of them, all in one directory."""
    command_peaks, node_peaks = [], []
    counts = (2 * scale.directory_entries, scale.directory_entries // 5)
    for count in counts:
        _write_small_files(directory / "source", count, count)
        with daemon(directory / str(count), {"server": {"workers": 1}}) as (node, _):
            command_peaks.append(_import(node, directory / "source")[1] / MIB)
            node_peaks.append(node.resident_bytes(peak=True) / MIB)
        shutil.rmtree(directory / "source")
    for name, (many, few) in (("command", command_peaks), ("node", node_peaks)):
        title = f"peak memory of the {name}, import of {counts[0]:,} files"
        yield Figure(title, many / few, f"{many:.0f} vs. {few:.0f} MiB ({counts[1]:,} files)")


def _write_small_files(root: Path, count: int, per_directory: int) -> None:
    """Write files of 256 bytes to 16 KiB, with log-uniform sizes."""
    generator = random.Random(1)
    for number in range(count):
        path = root / str(number // per_directory // 20) / str(number // per_directory) / f"{number}.txt"
        if number % per_directory == 0:
            path.parent.mkdir(parents=True)
        path.write_bytes(generator.randbytes(int(2 ** generator.uniform(8, 14))))


def _import(node: Daemon, source: Path) -> tuple[float, int]:
    """Import a directory to a new path. Return the duration and the peak memory of the command."""
    arguments = ("import", "-c", node.config_path, source, f"/{next(_numbers)}")
    seconds, output = _run(sys.executable, "-c", REPORTING_MEMORY, *arguments)
    return seconds, int(output.split()[-1]) * 1024


def _run(*command: str | Path) -> tuple[float, bytes]:
    started = time.perf_counter()
    done = subprocess.run(command, check=True, capture_output=True, env=child_environment())
    return time.perf_counter() - started, done.stdout
