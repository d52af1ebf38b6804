"""
Compares the CPU time per request of the current and released versions: ``python -m benchmarks.cpu [ROUNDS]``.

Each version serves its own store to ``wrk`` over 32 connections, in one process unless the output says otherwise.
The benchmark uses the CPU time that the kernel accounts to the server's processes, so background activity has
little effect. The versions run in alternating rounds. Requires a git checkout.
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
    """Run the comparison and print the ratios."""
    require_wrk()
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        released = {"PYTHONPATH": str(released_code(place))}
        inline = {"backend": {"inline_max_size": "16KiB"}}
        old = stack.enter_context(_load(place / "old", environment=released))
        new = stack.enter_context(_load(place / "new"))
        kept = stack.enter_context(_load(place / "kept", settings=inline))
        workers = stack.enter_context(_load(place / "workers", settings={"server": {"workers": 2}}))
        todays = {"": new, " stored inline": kept, ", 2 workers": workers}
        for name, at_most, ask in (("GET", 0.5, Load.get), ("PUT", 0.25, Load.put)):
            runs = in_turns(int(rounds), {load: partial(ask, load, _SECONDS) for load in (old, *todays.values())})
            for what, load in todays.items():
                pairs = list(zip(runs[load], runs[old], strict=True))
                took = [(ours.server_microseconds, theirs.server_microseconds) for ours, theirs in pairs]
                _compare(f"{name} of 1 KiB{what}", at_most, took)
                slowest = [(1e3 * ours.slowest_ms, 1e3 * theirs.slowest_ms) for ours, theirs in pairs]
                _compare("  99th percentile latency", 1, slowest)


@contextlib.contextmanager
def _load(
    folder: Path, settings: dict[str, object] | None = None, environment: dict[str, str] | None = None
) -> Iterator[Load]:
    """Run a server for the duration of the ``with`` block and yield a load generator for it."""
    with daemon(folder, settings, environment) as (node, _):
        yield Load(node)


def _compare(what: str, at_most: float, rounds: list[tuple[float, float]]) -> None:
    """Print the median of the per-round ratios."""
    ratios = [new / old for new, old in rounds]
    new, old = (median(each) for each in zip(*rounds, strict=True))
    print(
        f"{what}: {new:.0f} vs. {old:.0f} us   ratio {median(ratios):.2f} ({min(ratios):.2f} to "
        f"{max(ratios):.2f}; at most {at_most:g})",
        flush=True,
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
