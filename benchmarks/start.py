"""
Measures the CPU time of a start and the memory of an idle node, with default settings. Lower is better.

Only one server runs at a time, so that none shares its libraries with another.
"""

import compileall
import contextlib
import mmap
import os
import statistics
import subprocess
import sys
import tempfile
import time
from array import array
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import callfs
from benchmarks.figures import MIB, Figure, Scale, interleave
from benchmarks.released import versions
from benchmarks.subjects import CALLFS, MINIO, SEAWEEDFS, minio, seaweedfs, side_by_side
from benchmarks.wrk import cpu_seconds, process_tree
from tests.support.forking import die_with_parent
from tests.support.ports import free_port
from tests.support.procfs import memory_bytes

_COMMANDS = {
    "callfs serve": ("callfs", "serve", "."),
    "twistd": ("twistd", "--nodaemon", "--pidfile=", "callfs", "-c", "config.yaml"),
}
"""The command of a new user, and that of the systemd unit."""

_SETTLE_SECONDS = 0.5
"""The time after the ready message in which other processes of the node finish starting."""
_IDLE_SECONDS = 5
_PRESENT_FILE_PAGE = 0b101
"""The top three bits of an entry of ``pagemap``: present, not swapped, and part of a file or of shared memory."""

Server = Callable[[], contextlib.AbstractContextManager[int]]
"""A function that runs a server, and yields the ID of its main process once it is ready."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the CPU time of all processes with that of the last release."""
    for command, nodes in _nodes(directory).items():
        measures = {version: partial(_start_milliseconds, node) for version, node in nodes.items()}
        yield from side_by_side(f"CPU of a start with {command}", "ms", scale.load_rounds, measures)


def measure_memory(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the proportional set size of all processes, beside the last release, MinIO and SeaweedFS."""
    servers: dict[str, Server] = {
        f"{version} with {command}": node
        for command, nodes in _nodes(directory).items()
        for version, node in nodes.items()
    }
    servers |= {MINIO: partial(_peer, minio, directory), SEAWEEDFS: partial(_peer, seaweedfs, directory)}
    rounds = interleave(scale.rounds // 2, {name: partial(_idle_bytes, server) for name, server in servers.items()})
    for name, results in rounds.items():
        shared, alone = (statistics.median(each) / MIB for each in zip(*results, strict=True))
        detail = f"{alone:.1f} MiB if no other program shared its libraries"
        yield Figure(f"idle memory of {name}", shared, detail, unit="MiB")


def _nodes(directory: Path) -> dict[str, dict[str, Server]]:
    """Set up a node of each version, and return the ways to run it by command and version."""
    compileall.compile_dir(Path(callfs.__file__).parent, quiet=1)
    nodes: dict[str, dict[str, Server]] = {command: {} for command in _COMMANDS}
    for version, environment in versions(directory).items():
        home = directory / ("new" if version == CALLFS else "old")
        home.mkdir()
        for command, arguments in _COMMANDS.items():
            nodes[command][version] = partial(_node, home, arguments, environment)
            with nodes[command][version]():  # the first start creates the store and any missing bytecode
                pass
    return nodes


@contextlib.contextmanager
def _node(home: Path, command: Sequence[str], environment: Mapping[str, str]) -> Iterator[int]:
    listeners = ("SERVER", "METRICS", "S3") if "serve" in command else ("SERVER", "METRICS")
    addresses = {f"CALLFS_{each}__LISTEN_ADDR": f"127.0.0.1:{free_port()}" for each in listeners}
    with subprocess.Popen(
        [Path(sys.executable).with_name(command[0]), *command[1:]],
        cwd=home,
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": "", **addresses, **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        preexec_fn=die_with_parent,
    ) as node:
        try:
            if not any(b'"ready"' in line for line in node.stdout or ()):
                raise SystemExit(f"{command[0]} failed to start")
            yield node.pid
        finally:
            node.terminate()
            node.communicate()


@contextlib.contextmanager
def _peer(
    run: Callable[[Path], contextlib.AbstractContextManager[tuple[int, object]]], parent: Path
) -> Iterator[int]:
    with tempfile.TemporaryDirectory(dir=parent) as directory, run(Path(directory) / "server") as (pid, _):
        yield pid


def _start_milliseconds(server: Server) -> float:
    with server() as pid:
        time.sleep(_SETTLE_SECONDS)
        return 1e3 * cpu_seconds(pid)


def _idle_bytes(server: Server) -> tuple[int, int]:
    """Return the proportional set size, and what it would be if the server's files were mapped by nothing else."""
    with server() as pid:
        time.sleep(_IDLE_SECONDS)
        pids = list(process_tree(pid))
        file_pages = {page for each in pids for page in _file_pages(each)}
        return memory_bytes(*pids), sum(map(_anonymous_bytes, pids)) + len(file_pages) * mmap.PAGESIZE


def _anonymous_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:")) * 1024


def _file_pages(pid: int) -> Iterator[tuple[str, str, int]]:
    """Yield the device, the inode and the page number of each resident page that a process maps from a file."""
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, _, offset, device, inode, *_ = line.split()
            if inode != "0":
                start, end, first = (int(each, 16) // mmap.PAGESIZE for each in (*addresses.split("-"), offset))
                entries = array("Q", os.pread(pagemap.fileno(), 8 * (end - start), 8 * start))
                present = (page for page, entry in enumerate(entries, first) if entry >> 61 == _PRESENT_FILE_PAGE)
                yield from ((device, inode, page) for page in present)
