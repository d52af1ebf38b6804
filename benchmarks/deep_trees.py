"""Compares the CPU time of commands on a very deep tree with that of the last release. Lower is better."""

import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import FULL, Figure, Scale
from benchmarks.populate import OWNER, add_files
from benchmarks.servers import daemon
from benchmarks.wrk import cpu_seconds
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_COMMANDS = {"get": "get -r /d copy", "unchanged sync": "sync copy :/d", "recursive listing": "ls -R /d"}


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Run each command once on a chain of directories with one file each. Client and server both count."""
    depth = 1000 if scale is FULL else 300
    released = {"PYTHONPATH": str(extract_release(directory))}
    new, old = _seconds(directory / "new", depth, {}), _seconds(directory / "old", depth, released)
    for name in _COMMANDS:
        detail = f"{new[name]:.1f} vs. {old[name]:.1f} s ({PREVIOUS_RELEASE})"
        yield Figure(f"CPU per {name} of {depth:,} levels", new[name] / old[name], detail)


def _seconds(directory: Path, depth: int, version: dict[str, str]) -> dict[str, float]:
    seconds = {}
    with daemon(directory, environment=version) as (node, _):
        add_files(node, (("/d" * level, ["file"]) for level in range(1, depth + 1)), lambda _: b"content")
        node.start()
        login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys[OWNER]}
        try:
            for name, arguments in _COMMANDS.items():
                before = _cpu_seconds(node.pid)
                output = subprocess.check_output(
                    [sys.executable, "-m", "callfs", *arguments.split()],
                    cwd=directory,
                    env=child_environment(version | login),
                )
                seconds[name] = _cpu_seconds(node.pid) - before
            assert output.count(b"file\n") == depth
            files = [directory / f"copy{'/d' * level}/file" for level in range(depth)]
            assert all(file.read_bytes() == b"content" for file in files)
        finally:
            subprocess.run(["rm", "-rf", directory / "copy"], check=True)  # too deep for shutil.rmtree
    return seconds


def _cpu_seconds(server: int) -> float:
    clients = resource.getrusage(resource.RUSAGE_CHILDREN)
    return cpu_seconds(server) + clients.ru_utime + clients.ru_stime
