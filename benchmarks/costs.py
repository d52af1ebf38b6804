"""Compares the elapsed time and the CPU time that several servers take for the same work."""

import statistics
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from benchmarks.figures import Figure, compare, interleave
from benchmarks.subjects import CALLFS


class Cost(NamedTuple):
    """The elapsed time of some work, and the server's CPU time for it."""

    seconds: float
    cpu_seconds: float


def compare_costs(
    title: str, count: int, unit: str, rounds: int, measures: Mapping[str, Callable[[], Cost]]
) -> Iterator[Figure]:
    """Run work of ``count`` units in alternating rounds, and compare the rate of CallFS with each other one."""
    results = interleave(rounds, measures)
    rates = {name: [count / cost.seconds for cost in costs] for name, costs in results.items()}
    cpu = {name: [1e3 * cost.cpu_seconds / count for cost in costs] for name, costs in results.items()}
    for other in results:
        if other != CALLFS:
            figure = compare(f"{title}, vs. {other}", (rates[CALLFS], rates[other]), f"{unit}/s", other)
            ours, theirs = statistics.median(cpu[CALLFS]), statistics.median(cpu[other])
            detail = f"{figure.detail}; CPU {ours:.2f} vs. {theirs:.2f} ms each, or {ours / theirs:.2f}"
            yield replace(figure, detail=detail)
