"""
Measures the benefit and the cost of each additional worker process (``server.workers``).

``wrk`` loads nodes with 1, 2 and 4 workers in alternating rounds. It shares the cores with the node, so the detail
column shows its CPU use; a node with two dedicated cores would serve more requests. As long as another worker does
not raise the CPU time per request, throughput scales linearly with cores, however many this machine has.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.clients import CONNECTIONS
from benchmarks.figures import MIB, Figure, Scale, compared, in_turns
from benchmarks.servers import daemon
from benchmarks.small import create_and_fsync
from benchmarks.wrk import Load, Run, processes_of
from tests.support.daemon import Daemon

_CPU_AT_MOST = 1.18
"""Maximum ratio of CPU time per request: at least 0.85 of a single process's requests per CPU second."""

_LOOP = 0
"""The key of the create-and-fsync baseline in mappings that are otherwise keyed by worker count."""

_INLINE = {"backend": {"inline_max_size": "16KiB"}}

_MANY_CONNECTIONS = 256
"""
With 32 connections each of four workers gets only eight, so fewer requests share a reactor iteration or commit.
"""


def measure(folder: Path, scale: Scale) -> Iterator[Figure]:
    """Measure files on disk, then inline files, each with few and with many connections."""
    for place, settings in (("disk", {}), ("metadata", _INLINE)):
        with _nodes(folder / place, settings, (1, 2, 4)) as nodes:
            loads = {workers: Load(node) for workers, node in nodes.items()}
            for connections in (CONNECTIONS, _MANY_CONNECTIONS):
                if not settings:
                    yield from _gets(loads, scale, connections)
                yield from _puts(loads, scale, connections, folder / place)
            if not settings:
                yield _memory(nodes)


@contextlib.contextmanager
def _nodes(folder: Path, settings: Mapping[str, Any], counts: Sequence[int]) -> Iterator[dict[int, Daemon]]:
    """Run one node per worker count, each with its own store, and yield them keyed by that count."""
    folder.mkdir()
    with contextlib.ExitStack() as stack:
        yield {
            workers: stack.enter_context(
                daemon(folder / str(workers), {**settings, "server": {"workers": workers}})
            )[0]
            for workers in counts
        }


def _gets(loads: Mapping[int, Load], scale: Scale, connections: int) -> Iterator[Figure]:
    name = f"GET, {connections} connections"
    runs = in_turns(scale.load_rounds, {each: partial(load.get, 1, connections) for each, load in loads.items()})
    yield _rates(f"{name}, 2 workers, vs. one process", 1.6, runs, 1, "one process")
    yield from _costs(name, runs)


def _puts(loads: Mapping[int, Load], scale: Scale, connections: int, folder: Path) -> Iterator[Figure]:
    # Keep the baseline's files until the end: ext4 is slow to create files right after many were deleted.
    plain = folder / f"loop-{connections}"
    plain.mkdir()
    seconds = max(1, round(2 * scale.load_seconds))

    def loop() -> Run:
        return Run(create_and_fsync(plain, seconds), 0, 0, 0)

    name = f"PUT to {folder.name}, {connections} connections"
    puts = {each: partial(load.put, seconds, connections) for each, load in loads.items()}
    runs = in_turns(scale.rounds, {_LOOP: loop, **puts})
    yield _rates(f"{name}, 2 workers, vs. create + fsync", 1.5, runs, _LOOP, "bare loop")
    yield from _costs(name, runs)


def _rates(name: str, target: float, runs: Mapping[int, Sequence[Run]], other: int, what: str) -> Figure:
    """Compare the request rate of two workers with that of the runs keyed by ``baseline``."""
    rates = [run.rate for run in runs[2]], [run.rate for run in runs[other]]
    client = [median(run.client_cores for run in runs[workers]) for workers in (2, 1)]
    note = f"requests/s [wrk used {client[0]:.2f} cores, {client[1]:.2f} against one process]"
    return compared(name, target, rates, note, what)


def _costs(name: str, runs: Mapping[int, Sequence[Run]]) -> Iterator[Figure]:
    """Compare the latency and CPU time per request with those of a single process."""

    def of_one(what: str, target: float, workers: int, field: str, unit: str) -> Figure:
        values = [list(map(attrgetter(field), runs[each])) for each in (workers, 1)]
        title = f"{name}, {workers} workers, {what}"
        return compared(title, target, (values[0], values[1]), unit, "one process", at_most=True)

    yield of_one("99th percentile", 1, 2, "slowest_ms", "ms")
    for workers in sorted(runs.keys() - {_LOOP, 1}):
        yield of_one("CPU time", _CPU_AT_MOST, workers, "server_microseconds", "us")


def _memory(nodes: Mapping[int, Daemon]) -> Figure:
    """Return the memory cost per additional worker. Memory shared between processes is counted once."""
    one, four = (sum(map(_resident_share, processes_of(nodes[workers].pid))) / MIB for workers in (1, 4))
    detail = f"after the load: {four:.0f} MiB in total with 4 workers, {one:.0f} MiB with one process"
    return Figure("memory per additional worker", (four - one) / 4, 40, detail, at_most=True, unit="MiB")


def _resident_share(pid: int) -> int:
    """Return the proportional set size in bytes: shared pages are divided among the processes that share them."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Pss:")).split()[1]) * 1024
