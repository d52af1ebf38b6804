"""Benchmark results: a ratio and its variation between rounds."""

import os
import random
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

MIB = 1 << 20
GIB = 1 << 30


@dataclass(frozen=True)
class Scale:
    """
    The size of a benchmark run.

    :param rounds: the number of alternating rounds for large transfers.
    :param load_rounds: the number of alternating rounds for loads of many small requests. These rounds are numerous
        and short, so that background activity on the machine affects both sides equally.
    :param load_seconds: the duration of one such load.
    :param seconds: the duration of a load that runs for ``rounds`` rounds.
    :param small_files: the number of files among which small reads choose.
    :param large_bytes: the size of a large file.
    :param directory_entries: the number of entries in the large directory.
    """

    rounds: int
    load_rounds: int
    load_seconds: float
    seconds: int
    small_files: int
    large_bytes: int
    directory_entries: int


FULL = Scale(
    rounds=7,
    load_rounds=21,
    load_seconds=1.0,
    seconds=2,
    small_files=20_000,
    large_bytes=GIB,
    directory_entries=100_000,
)
QUICK = Scale(
    rounds=3,
    load_rounds=5,
    load_seconds=0.5,
    seconds=1,
    small_files=10_000,
    large_bytes=128 * MIB,
    directory_entries=10_000,
)


@dataclass(frozen=True)
class Figure:
    """
    One row of the results table.

    :param value: a ratio, or an absolute value if ``unit`` is set.
    :param detail: the measurements that the value is derived from.
    """

    name: str
    value: float
    detail: str
    unit: str = ""


def interleave[K, T](rounds: int, measures: Mapping[K, Callable[[], T]]) -> dict[K, list[T]]:
    """
    Run several measurements in alternating rounds, so that background activity affects all of them.

    Dirty pages are synced before each measurement, so none pays for the write-back of another. Each round has
    a random order, because a measurement can gain from the memory that its predecessor has freed.
    """
    results: dict[K, list[T]] = {name: [] for name in measures}
    for _ in range(rounds):
        for name in random.sample(list(measures), len(measures)):
            os.sync()
            results[name].append(measures[name]())
    return results


def interleave_pair(
    rounds: int, ours: Callable[[], float], theirs: Callable[[], float]
) -> tuple[list[float], list[float]]:
    """Run two measurements in alternating rounds; see :func:`interleave`."""
    results = interleave(rounds, {"ours": ours, "theirs": theirs})
    return results["ours"], results["theirs"]


def compare(name: str, rates: tuple[Sequence[float], Sequence[float]], unit: str, baseline: str) -> Figure:
    """Return a figure that compares two series of rates: the median and the range of the per-round ratios."""
    ours, theirs = rates
    ratios = [one / another for one, another in zip(ours, theirs, strict=True)]
    detail = (
        f"{_format_value(statistics.median(ours))} vs. {_format_value(statistics.median(theirs))} {unit} "
        f"({baseline}); rounds from {min(ratios):.2f} to {max(ratios):.2f}"
    )
    return Figure(name, statistics.median(ratios), detail)


def _format_value(value: float) -> str:
    return f"{value:.2f}" if value < 100 else f"{value:,.0f}"


def format_table(figures: Sequence[Figure]) -> str:
    """Format the figures as a table, one per row."""
    width = max(len(figure.name) for figure in figures)
    lines = [f"{'':{width}}  {'measured':>10}  detail"]
    for figure in figures:
        digits = 2 if not figure.unit else 1 if figure.value < 10 else 0
        value = f"{figure.value:.{digits}f} {figure.unit}".rstrip()
        lines.append(f"{figure.name:{width}}  {value:>10}  {figure.detail}")
    return "\n".join(lines)
