"""
Compares CallFS's Raft with PySyncObj and with the disk: ``python -m benchmarks.raft [--quick] [DIRECTORY]``.

Three processes of each implementation run on 127.0.0.1 and are measured in alternating rounds. CallFS fsyncs every
entry on a majority before it responds, whereas PySyncObj keeps everything in memory. PySyncObj is measured twice:
with its default settings, to which the target applies, and with the setting that was fastest in a preliminary run,
which is reported alongside. Prints a table. The exit status is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.figures import Figure, format_table
from benchmarks.raft_loads import NodeProcess, ProcessCluster
from tests.support.ports import free_port

IN_FLIGHT = 256
DEFAULT_PERIOD_MILLISECONDS = 100
"""PySyncObj's default interval between batches."""

PERIODS_MILLISECONDS = (0, 1, 5, 20, DEFAULT_PERIOD_MILLISECONDS)
"""The PySyncObj batch intervals to try. 0 disables batching."""

_FSYNC_BYTES = 4096


@dataclass(frozen=True)
class Scale:
    """
    The size of a benchmark run.

    :param rounds: the number of alternating rounds.
    :param seconds: the duration of one load.
    :param sequential_requests: the number of requests sent one at a time in each round.
    """

    rounds: int
    seconds: float
    sequential_requests: int


FULL = Scale(rounds=7, seconds=2.0, sequential_requests=100)
QUICK = Scale(rounds=2, seconds=1.0, sequential_requests=30)


def start_callfs(kind: str, directory: Path) -> ProcessCluster:
    """Start three CallFS nodes with the given kind of state machine."""
    cluster_directory = directory / kind
    cluster_directory.mkdir()
    names = ("n1", "n2", "n3")
    peers = [f"{name}=127.0.0.1:{free_port()}" for name in names]
    return ProcessCluster(
        [
            NodeProcess(
                "benchmarks.raft_node",
                [kind, str(cluster_directory / name), name, *peers],
                cluster_directory / f"{name}.log",
            )
            for name in names
        ]
    )


def start_pysyncobj(period_milliseconds: int, directory: Path) -> ProcessCluster:
    """Start three PySyncObj nodes."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    return ProcessCluster(
        [
            NodeProcess(
                "benchmarks.raft_pysyncobj",
                [str(period_milliseconds), own, *(each for each in addresses if each != own)],
                directory / "pysyncobj.log",
            )
            for own in addresses
        ]
    )


def fastest_period(directory: Path, seconds: float) -> int:
    """Return the PySyncObj batch interval that is currently fastest on this machine."""
    rates = {}
    for period in PERIODS_MILLISECONDS:
        with start_pysyncobj(period, directory) as cluster:
            rates[period] = write_rate(cluster, seconds)
    summary = ", ".join(f"{period} ms {rate:,.0f}/s" for period, rate in rates.items())
    print(f"PySyncObj throughput by batch interval (0: no batching): {summary}", file=sys.stderr)
    return max(rates, key=lambda period: rates[period])


def write_rate(cluster: ProcessCluster, seconds: float) -> float:
    """Return the entries committed per second when they are proposed on the leader."""
    return float(cluster.leader().request("load", what="write", in_flight=IN_FLIGHT, seconds=seconds))


def time_fsyncs(directory: Path, count: int) -> list[float]:
    """Append a block to a file and fsync it ``count`` times. Return each duration in seconds."""
    durations = []
    descriptor = os.open(directory / "fsyncs", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        for _ in range(count):
            started = time.perf_counter()
            os.write(descriptor, bytes(_FSYNC_BYTES))
            os.fsync(descriptor)
            durations.append(time.perf_counter() - started)
    finally:
        os.close(descriptor)
    return durations


class Comparison:
    """
    The measurements of CallFS nodes with one kind of state machine.

    :param name: the kind of state machine.
    :param period: PySyncObj's fastest batch interval, in milliseconds.
    """

    def __init__(self, name: str, directory: Path, scale: Scale, period: int) -> None:
        self._name = name
        self._directory = directory
        self._scale = scale
        self._period = period
        self._ours: list[float] = []
        self._default: list[float] = []
        self._tuned: list[float] = []
        self._reads: list[float] = []
        self._their_reads: list[float] = []
        self._latencies: list[float] = []
        self._fsyncs: list[float] = []
        self._cpu = [0.0, 0.0, 0.0, 0.0]

    def figures(self) -> list[Figure]:
        """Run the measurements and return their figures."""
        with (
            start_callfs(self._name, self._directory) as cluster,
            start_pysyncobj(DEFAULT_PERIOD_MILLISECONDS, self._directory) as plain,
            start_pysyncobj(self._period, self._directory) as tuned,
        ):
            entry_bytes = cluster.leader().request("entry_bytes")
            for _ in range(self._scale.rounds):
                self._round(cluster, plain, tuned)
        return [self._throughput(entry_bytes), self._latency(), self._read_throughput()]

    def _round(self, cluster: ProcessCluster, plain: ProcessCluster, tuned: ProcessCluster) -> None:
        seconds = self._scale.seconds
        loads = ((cluster, self._ours), (plain, self._default), (tuned, self._tuned))
        for number, (nodes, rates) in enumerate(loads):
            before = nodes.cpu_seconds()
            rates.append(write_rate(nodes, seconds))
            self._cpu[number] += (nodes.cpu_seconds() - before) / (rates[-1] * seconds) / self._scale.rounds
        self._fsyncs += time_fsyncs(self._directory, self._scale.sequential_requests)
        self._latencies += cluster.leader().request("alone", what="write", count=self._scale.sequential_requests)
        follower = cluster.follower()
        before = cluster.cpu_seconds()
        self._reads.append(follower.request("load", what="read", in_flight=IN_FLIGHT, seconds=seconds))
        self._cpu[3] += (cluster.cpu_seconds() - before) / (self._reads[-1] * seconds) / self._scale.rounds
        # PySyncObj's only linearizable read goes through its log, like a write.
        self._their_reads.append(
            tuned.follower().request("load", what="write", in_flight=IN_FLIGHT, seconds=seconds)
        )

    def _throughput(self, entry_bytes: int) -> Figure:
        ratios = [one / other for one, other in zip(self._ours, self._default, strict=True)]
        best = [one / other for one, other in zip(self._ours, self._tuned, strict=True)]
        one, plain, tuned = (statistics.median(rates) for rates in (self._ours, self._default, self._tuned))
        own_cpu, plain_cpu, tuned_cpu = (f"{seconds * 1e6:,.0f}" for seconds in self._cpu[:3])
        detail = (
            f"{one:,.0f} vs. {plain:,.0f} entries/s; {_range(ratios)}. Ratio to tuned PySyncObj ({self._period} "
            f"ms, {tuned:,.0f} entries/s): {statistics.median(best):.2f}; {_range(best)}. CPU per entry on all "
            f"three nodes: {own_cpu} µs, PySyncObj {plain_cpu} (default) and {tuned_cpu} (tuned)"
        )
        return Figure(
            f"{self._name}: entries of {entry_bytes} bytes, {IN_FLIGHT} in flight, vs. default PySyncObj",
            statistics.median(ratios),
            3,
            detail,
        )

    def _latency(self) -> Figure:
        fsync = statistics.median(self._fsyncs) * 1000
        return Figure(
            f"{self._name}: one entry at a time, p50",
            statistics.median(self._latencies) * 1000,
            round(3 * fsync + 1, 1),
            f"the target is three fsyncs of {fsync:.2f} ms plus 1 ms",
            at_most=True,
            unit="ms",
        )

    def _read_throughput(self) -> Figure:
        ratios = [one / other for one, other in zip(self._reads, self._their_reads, strict=True)]
        return Figure(
            f"{self._name}: linearizable reads on a follower, {IN_FLIGHT} in flight",
            statistics.median(self._reads),
            10_000,
            f"rounds from {min(self._reads):,.0f} to {max(self._reads):,.0f}; {statistics.median(ratios):.1f} "
            "times PySyncObj's rate of reads through its log; CPU per read on all three nodes: "
            f"{self._cpu[3] * 1e6:,.0f} µs",
            unit="/s",
        )


def _range(ratios: Sequence[float]) -> str:
    return f"rounds from {min(ratios):.2f} to {max(ratios):.2f}"


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and print the results. Return 1 if a target is missed, otherwise 0."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.raft", description=str(__doc__).split("\n\n")[0])
    parser.add_argument(
        "directory", nargs="?", help="a directory on the disk to measure (default: the temporary directory)"
    )
    parser.add_argument("--quick", action="store_true", help="use fewer rounds; the results are only rough")
    options = parser.parse_args(arguments)
    scale = QUICK if options.quick else FULL
    figures: list[Figure] = []
    with tempfile.TemporaryDirectory(prefix="callfs-benchmark-", dir=options.directory) as name:
        directory = Path(name)
        period = fastest_period(directory, scale.seconds)
        for kind in ("light", "metadata"):
            figures += Comparison(kind, directory, scale, period).figures()
    print(format_table(figures))
    return 0 if all(figure.met for figure in figures) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
