"""Compares the time to list one page of a large directory with that of a small directory."""

import json
import statistics
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.clients import send_request
from benchmarks.figures import Figure, Scale
from benchmarks.populate import add_files
from benchmarks.servers import Server, daemon
from tests.support.daemon import Daemon

PAGE = 1000
_PAGES_PER_ROUND = 10


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Time the first page of each directory, and a page from the middle of the large one, over HTTP."""
    with daemon(directory / "daemon") as (node, server):
        # Creating the files over HTTP would take minutes, and a listing does not depend on how they were created.
        fill(node, "/small", PAGE)
        fill(node, "/large", scale.directory_entries)
        node.start()
        targets = {
            "small": f"/v1/directories/small?limit={PAGE}",
            "first": f"/v1/directories/large?limit={PAGE}",
            "middle": _middle_page_target(server, scale),
        }
        times: dict[str, list[float]] = {name: [] for name in targets}
        for _ in range(scale.rounds * _PAGES_PER_ROUND):
            for name, target in targets.items():
                started = time.perf_counter()
                page = send_request(server, "GET", target)
                times[name].append(time.perf_counter() - started)
                assert json.loads(page)["count"] == PAGE
    yield _figure(times, scale)


def _figure(times: dict[str, list[float]], scale: Scale) -> Figure:
    """Return the figure for the slower of the large directory's two pages."""
    medians = {name: statistics.median(samples) for name, samples in times.items()}
    return Figure(
        name=f"page of {PAGE:,}, {scale.directory_entries:,} entries vs. {PAGE:,}",
        value=max(medians["first"], medians["middle"]) / medians["small"],
        detail="; ".join(f"{name} {median * 1000:.1f} ms" for name, median in medians.items()),
    )


def fill(node: Daemon, directory: str, count: int) -> None:
    """Add a new directory with empty files to a daemon's store, and leave the daemon stopped."""
    add_files(node, [(directory, (f"{number:06}" for number in range(count)))], lambda _: b"")


def _middle_page_target(server: Server, scale: Scale) -> str:
    """Return the request target of the page that starts halfway through the large directory."""
    first = f"/v1/directories/large?limit={PAGE}"
    target = first
    for _ in range(scale.directory_entries // 2 // PAGE):
        target = f"{first}&cursor={json.loads(send_request(server, 'GET', target))['next_cursor']}"
    return target
