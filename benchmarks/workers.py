"""
What each process more brings a node (``server.workers``), and what it costs.

``wrk`` asks nodes with 1, 2 and 4 of them in turns. It runs on the same cores, so the detail says how much of one
it took: on two cores that a node has for itself it would answer more. While a request costs no more CPU time with
another worker, another core brings as many requests more, whatever the number of cores here.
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
"""So that the requests for each second of CPU time are at least 0.85 of those of one process."""

_LOOP = 0
"""Stands for the loop that creates and fsyncs where others are known by their number of workers."""

_INLINE = {"backend": {"inline_max_size": "16KiB"}}

_MANY_CONNECTIONS = 256
"""Of 32 each of four workers has only eight, and so fewer requests that share a turn or a commit."""


def measure(folder: Path, scale: Scale) -> Iterator[Figure]:
    """With files on the disk, then with such that are kept in the metadata; each over few and many connections."""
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
    """Nodes by their number of workers, each with a store of its own."""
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
    yield _rates(f"{name}, 2 workers, of one process", 1.6, runs, 1, "one process")
    yield from _costs(name, runs)


def _puts(loads: Mapping[int, Load], scale: Scale, connections: int, folder: Path) -> Iterator[Figure]:
    # The loop's files stay until the end: ext4 is slow to make new ones where many have just been deleted.
    plain = folder / f"loop-{connections}"
    plain.mkdir()
    seconds = max(1, round(2 * scale.load_seconds))

    def loop() -> Run:
        return Run(create_and_fsync(plain, seconds), 0, 0, 0)

    name = f"PUT to the {folder.name}, {connections} connections"
    puts = {each: partial(load.put, seconds, connections) for each, load in loads.items()}
    runs = in_turns(scale.rounds, {_LOOP: loop, **puts})
    yield _rates(f"{name}, 2 workers, of create + fsync", 1.5, runs, _LOOP, "the loop")
    yield from _costs(name, runs)


def _rates(name: str, target: float, runs: Mapping[int, Sequence[Run]], other: int, what: str) -> Figure:
    """Answers a second of two workers, compared with something else."""
    rates = [run.rate for run in runs[2]], [run.rate for run in runs[other]]
    client = [median(run.client_cores for run in runs[workers]) for workers in (2, 1)]
    note = f"a second; wrk took {client[0]:.2f} of a core, {client[1]:.2f} beside one process"
    return compared(name, target, rates, note, what)


def _costs(name: str, runs: Mapping[int, Sequence[Run]]) -> Iterator[Figure]:
    """How long an answer takes, and how much CPU time, compared with one process."""

    def of_one(what: str, target: float, workers: int, field: str, unit: str) -> Figure:
        values = [list(map(attrgetter(field), runs[each])) for each in (workers, 1)]
        title = f"{name}, {workers} workers, {what}"
        return compared(title, target, (values[0], values[1]), unit, "one process", at_most=True)

    yield of_one("99th percentile", 1, 2, "slowest_ms", "ms")
    for workers in sorted(runs.keys() - {_LOOP, 1}):
        yield of_one("CPU time", _CPU_AT_MOST, workers, "server_microseconds", "us")


def _memory(nodes: Mapping[int, Daemon]) -> Figure:
    """What processes have in common counts once."""
    one, four = (sum(map(_resident_share, processes_of(nodes[workers].pid))) / MIB for workers in (1, 4))
    detail = f"after that load: {four:.0f} MiB in all with 4 workers, {one:.0f} MiB in one process"
    return Figure("memory for each worker more", (four - one) / 4, 40, detail, at_most=True, unit="MiB")


def _resident_share(pid: int) -> int:
    """Bytes of memory, those that are shared divided by the number of processes that share them."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Pss:")).split()[1]) * 1024
