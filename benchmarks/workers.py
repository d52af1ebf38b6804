"""Measures the memory that each additional worker process (``server.workers``) uses."""

from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import MIB, Figure, Scale
from benchmarks.servers import daemon
from benchmarks.wrk import LoadGenerator, process_tree


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a node that has four workers with a single process, after a load of small requests."""
    one, four = (_memory(directory / str(workers), workers, scale) / MIB for workers in (1, 4))
    detail = f"after the load: {four:.0f} MiB in total with 4 workers, {one:.0f} MiB with one process"
    yield Figure("memory per additional worker", (four - one) / 4, detail, unit="MiB")


def _memory(directory: Path, workers: int, scale: Scale) -> int:
    with daemon(directory, {"server": {"workers": workers}}) as (node, _):
        load = LoadGenerator(node)
        load.get(scale.rounds)
        load.put(scale.rounds)
        return sum(map(_pss_bytes, process_tree(node.pid)))


def _pss_bytes(pid: int) -> int:
    """Return the proportional set size in bytes: shared pages are divided among the processes that share them."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Pss:")).split()[1]) * 1024
