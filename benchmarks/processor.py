"""
CPU time of a request, today's version against the released one: ``python -m benchmarks.processor [ROUNDS]``.

Each version serves a store of its own, in one process unless a line says otherwise, to ``wrk``,
which asks over 32 connections. What counts is the CPU time that the kernel booked for the server's processes, so
other work on the machine matters little. Both take turns. Needs a git checkout.
"""

from __future__ import annotations

import contextlib
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.figures import in_turns
from benchmarks.released import released_code
from benchmarks.servers import daemon
from benchmarks.wrk import Load, require_wrk

_SECONDS = 2


def main(rounds: str = "9") -> None:
    """Print the ratios."""
    require_wrk()
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        released = {"PYTHONPATH": str(released_code(place))}
        inline = {"backend": {"inline_max_size": "16KiB"}}
        old = stack.enter_context(_load(place / "old", environment=released))
        new = stack.enter_context(_load(place / "new"))
        kept = stack.enter_context(_load(place / "kept", settings=inline))
        workers = stack.enter_context(_load(place / "workers", settings={"server": {"workers": 2}}))
        todays = {"": new, " kept in the metadata": kept, ", 2 workers": workers}
        for name, at_most, ask in (("GET", 0.5, Load.get), ("PUT", 0.25, Load.put)):
            runs = in_turns(int(rounds), {load: partial(ask, load, _SECONDS) for load in (old, *todays.values())})
            for what, load in todays.items():
                pairs = list(zip(runs[load], runs[old], strict=True))
                took = [(ours.server_microseconds, theirs.server_microseconds) for ours, theirs in pairs]
                _compare(f"{name} of 1 KiB{what}", at_most, took)
                slowest = [(1e3 * ours.slowest_ms, 1e3 * theirs.slowest_ms) for ours, theirs in pairs]
                _compare("  99th percentile of the answers", 1, slowest)


@contextlib.contextmanager
def _load(
    folder: Path, settings: dict[str, object] | None = None, environment: dict[str, str] | None = None
) -> Iterator[Load]:
    """Start a server for the length of a block; gives what sends requests to it."""
    with daemon(folder, settings, environment) as (node, _):
        yield Load(node)


def _compare(what: str, at_most: float, rounds: list[tuple[float, float]]) -> None:
    """Print the median of the rounds' ratios."""
    ratios = [new / old for new, old in rounds]
    new, old = (median(each) for each in zip(*rounds, strict=True))
    print(
        f"{what}: {new:.0f} of {old:.0f} us   "
        f"ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}; at most {at_most:g})",
        flush=True,
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
