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

from benchmarks.figures import interleave
from benchmarks.released import released_code
from benchmarks.servers import daemon
from benchmarks.wrk import LoadGenerator, require_wrk

_SECONDS = 2


def main(rounds: str = "9") -> None:
    """Run the comparison and print the ratios."""
    require_wrk()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        released = {"PYTHONPATH": str(released_code(directory))}
        inline = {"backend": {"inline_max_size": "16KiB"}}
        old = stack.enter_context(_load(directory / "old", environment=released))
        new = stack.enter_context(_load(directory / "new"))
        inlined = stack.enter_context(_load(directory / "kept", settings=inline))
        workers = stack.enter_context(_load(directory / "workers", settings={"server": {"workers": 2}}))
        variants = {"": new, " stored inline": inlined, ", 2 workers": workers}
        for name, at_most, send in (("GET", 0.5, LoadGenerator.get), ("PUT", 0.25, LoadGenerator.put)):
            runs = interleave(
                int(rounds), {load: partial(send, load, _SECONDS) for load in (old, *variants.values())}
            )
            for label, load in variants.items():
                pairs = list(zip(runs[load], runs[old], strict=True))
                cpu_times = [(ours.server_microseconds, theirs.server_microseconds) for ours, theirs in pairs]
                _compare(f"{name} of 1 KiB{label}", at_most, cpu_times)
                p99 = [(1e3 * ours.p99_ms, 1e3 * theirs.p99_ms) for ours, theirs in pairs]
                _compare("  99th percentile latency", 1, p99)


@contextlib.contextmanager
def _load(
    directory: Path, settings: dict[str, object] | None = None, environment: dict[str, str] | None = None
) -> Iterator[LoadGenerator]:
    """Run a server for the duration of the ``with`` block and yield a load generator for it."""
    with daemon(directory, settings, environment) as (node, _):
        yield LoadGenerator(node)


def _compare(label: str, at_most: float, rounds: list[tuple[float, float]]) -> None:
    """Print the median of the per-round ratios."""
    ratios = [new / old for new, old in rounds]
    new, old = (median(each) for each in zip(*rounds, strict=True))
    print(
        f"{label}: {new:.0f} vs. {old:.0f} us   ratio {median(ratios):.2f} ({min(ratios):.2f} to "
        f"{max(ratios):.2f}; at most {at_most:g})",
        flush=True,
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
