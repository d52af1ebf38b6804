"""
Compares the current and released versions: ``python -m benchmarks.released [sqlite|postgres|redis] [FILES]``.

The released version fills two stores with FILES files (30,000 by default), three per directory, and serves one of
them. The current version upgrades and serves the other. Prints the time for a 1,000-entry page of a recursive
listing, and the database size per file. Requires a git checkout.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.datasets import TOP, StoreFactory, import_export_file, store_factory, write_export
from tests.support.daemon import Daemon
from tests.support.http import Client

RELEASED = "365c1c3"
FILES_PER_DIRECTORY = 3
PAGE = 1_000
ROUNDS = 5


def main(kind: str = "sqlite", files: str = "30000") -> None:
    """Fill both stores and print the ratios."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        old_code = released_code(directory)
        export_file = directory / "names.jsonl"
        write_export(export_file, int(files), FILES_PER_DIRECTORY, in_order=False)
        stores = stack.enter_context(store_factory(kind, directory))
        old = filled_daemon(directory / "old", stores, old_code, export_file)
        new = filled_daemon(directory / "new", stores, old_code, export_file)
        for node in (old, new):
            stack.callback(node.close)
        new.environment.clear()
        for node in (new, old):
            node.start()
        seconds = median_page_times([new.client(), old.client()])
        for node in (new, old):
            node.terminate()
        sizes = [stores.size_bytes(node.settings["metadata_store"]) / int(files) for node in (new, old)]
    report(f"page of {PAGE:,} of a recursive listing, ms", [1e3 * each for each in seconds], 2)
    report("database bytes per file", sizes, 0.7)


def released_code(directory: Path, commit: str = RELEASED) -> Path:
    """Extract a released version into a new subdirectory of ``directory`` and return its path."""
    code = directory / "released"
    code.mkdir()
    archive = subprocess.run(["git", "archive", commit], check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", str(code)], input=archive, check=True)
    return code


def filled_daemon(directory: Path, stores: StoreFactory, code: Path, export_file: Path) -> Daemon:
    """Return a daemon of the released version, not yet started, with ``export_file`` imported into its store."""
    directory.mkdir()
    node = Daemon(directory, {"metadata_store": stores.new()}, fresh=True, environment={"PYTHONPATH": str(code)})
    import_export_file(node, export_file)
    return node


def median_page_times(clients: Sequence[Client]) -> list[float]:
    """Return each client's median time per page. The clients take turns fetching all pages."""
    seconds: list[list[float]] = [[] for _ in clients]
    for _ in range(ROUNDS):
        for pages in zip(*map(page_times, clients), strict=True):
            for elapsed, samples in zip(pages, seconds, strict=True):
                samples.append(elapsed)
    return [median(each) for each in seconds]


def page_times(client: Client) -> Iterator[float]:
    """Yield the time taken by each page of a complete recursive listing."""
    query: dict[str, Any] = {"recursive": "true", "limit": PAGE}
    while True:
        started = time.perf_counter()
        response = client.directory(TOP, **query)
        yield time.perf_counter() - started
        next_cursor = response.json().get("next_cursor")
        if next_cursor is None:
            break
        query["cursor"] = next_cursor


def report(label: str, values: Sequence[float], at_most: float) -> None:
    """Print one result line."""
    new, old = values
    print(f"{label}: {new:.1f} vs. {old:.1f}   ratio {new / old:.2f} (at most {at_most:g})")


if __name__ == "__main__":
    main(*sys.argv[1:])
