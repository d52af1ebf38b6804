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
from benchmarks.figures import MIB, Figure, Scale, compare, interleave
from benchmarks.servers import daemon
from benchmarks.small import create_and_fsync
from benchmarks.wrk import LoadGenerator, Run, process_tree
from tests.support.daemon import Daemon

_MAX_CPU_RATIO = 1.18
"""Maximum ratio of CPU time per request: at least 0.85 of a single process's requests per CPU second."""

_BASELINE = 0
"""The key of the create-and-fsync baseline in mappings that are otherwise keyed by worker count."""

_INLINE = {"backend": {"inline_max_size": "16KiB"}}

_MANY_CONNECTIONS = 256
"""
With 32 connections each of four workers gets only eight, so fewer requests share a reactor iteration or commit.
"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure files on disk, then inline files, each with few and with many connections."""
    for storage, settings in (("disk", {}), ("metadata", _INLINE)):
        with _nodes(directory / storage, settings, (1, 2, 4)) as nodes:
            loads = {workers: LoadGenerator(node) for workers, node in nodes.items()}
            for connections in (CONNECTIONS, _MANY_CONNECTIONS):
                if not settings:
                    yield from _gets(loads, scale, connections)
                yield from _puts(loads, scale, connections, directory / storage)
            if not settings:
                yield _memory(nodes)


@contextlib.contextmanager
def _nodes(directory: Path, settings: Mapping[str, Any], counts: Sequence[int]) -> Iterator[dict[int, Daemon]]:
    """Run one node per worker count, each with its own store, and yield them keyed by that count."""
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        yield {
            workers: stack.enter_context(
                daemon(directory / str(workers), {**settings, "server": {"workers": workers}})
            )[0]
            for workers in counts
        }


def _gets(loads: Mapping[int, LoadGenerator], scale: Scale, connections: int) -> Iterator[Figure]:
    name = f"GET, {connections} connections"
    runs = interleave(scale.load_rounds, {each: partial(load.get, 1, connections) for each, load in loads.items()})
    yield _rates(f"{name}, 2 workers, vs. one process", 1.6, runs, 1, "one process")
    yield from _costs(name, runs)


def _puts(loads: Mapping[int, LoadGenerator], scale: Scale, connections: int, directory: Path) -> Iterator[Figure]:
    # Keep the baseline's files until the end: ext4 is slow to create files right after many were deleted.
    plain = directory / f"loop-{connections}"
    plain.mkdir()
    seconds = max(1, round(2 * scale.load_seconds))

    def loop() -> Run:
        return Run(create_and_fsync(plain, seconds), 0, 0, 0)

    name = f"PUT to {directory.name}, {connections} connections"
    puts = {each: partial(load.put, seconds, connections) for each, load in loads.items()}
    runs = interleave(scale.rounds, {_BASELINE: loop, **puts})
    yield _rates(f"{name}, 2 workers, vs. create + fsync", 1.5, runs, _BASELINE, "bare loop")
    yield from _costs(name, runs)


def _rates(name: str, target: float, runs: Mapping[int, Sequence[Run]], baseline: int, label: str) -> Figure:
    """Compare the request rate of two workers with that of the runs keyed by ``baseline``."""
    rates = [run.rate for run in runs[2]], [run.rate for run in runs[baseline]]
    client = [median(run.client_cores for run in runs[workers]) for workers in (2, 1)]
    note = f"requests/s [wrk used {client[0]:.2f} cores, {client[1]:.2f} against one process]"
    return compare(name, target, rates, note, label)


def _costs(name: str, runs: Mapping[int, Sequence[Run]]) -> Iterator[Figure]:
    """Compare the latency and CPU time per request with those of a single process."""

    def versus_one_process(label: str, target: float, workers: int, field: str, unit: str) -> Figure:
        values = [list(map(attrgetter(field), runs[each])) for each in (workers, 1)]
        title = f"{name}, {workers} workers, {label}"
        return compare(title, target, (values[0], values[1]), unit, "one process", at_most=True)

    yield versus_one_process("99th percentile", 1, 2, "p99_ms", "ms")
    for workers in sorted(runs.keys() - {_BASELINE, 1}):
        yield versus_one_process("CPU time", _MAX_CPU_RATIO, workers, "server_microseconds", "us")


def _memory(nodes: Mapping[int, Daemon]) -> Figure:
    """Return the memory cost per additional worker. Memory shared between processes is counted once."""
    one, four = (sum(map(_pss_bytes, process_tree(nodes[workers].pid))) / MIB for workers in (1, 4))
    detail = f"after the load: {four:.0f} MiB in total with 4 workers, {one:.0f} MiB with one process"
    return Figure("memory per additional worker", (four - one) / 4, 40, detail, at_most=True, unit="MiB")


def _pss_bytes(pid: int) -> int:
    """Return the proportional set size in bytes: shared pages are divided among the processes that share them."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Pss:")).split()[1]) * 1024
