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

from benchmarks.names import TOP, Places, bring_in, places, write_names
from tests.support.daemon import Daemon
from tests.support.http import Client

RELEASED = "365c1c3"
IN_FOLDER = 3
PAGE = 1_000
ROUNDS = 5


def main(kind: str = "sqlite", files: str = "30000") -> None:
    """Fill both stores and print the ratios."""
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        old_code = released_code(place)
        names = place / "names.jsonl"
        write_names(names, int(files), IN_FOLDER, in_order=False)
        stores = stack.enter_context(places(kind, place))
        old = filled(place / "old", stores, old_code, names)
        new = filled(place / "new", stores, old_code, names)
        for node in (old, new):
            stack.callback(node.close)
        new.environment.clear()
        for node in (new, old):
            node.start()
        seconds = compared([new.client(), old.client()])
        for node in (new, old):
            node.terminate()
        sizes = [stores.size_bytes(node.settings["metadata_store"]) / int(files) for node in (new, old)]
    report(f"page of {PAGE:,} of a recursive listing, ms", [1e3 * each for each in seconds], 2)
    report("database bytes per file", sizes, 0.7)


def released_code(place: Path) -> Path:
    """Extract the released version into a new subdirectory of ``directory`` and return its path."""
    code = place / "released"
    code.mkdir()
    archive = subprocess.run(["git", "archive", RELEASED], check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", str(code)], input=archive, check=True)
    return code


def filled(place: Path, stores: Places, code: Path, names: Path) -> Daemon:
    """Return a daemon of the released version, not yet started, with ``export_file`` imported into its store."""
    place.mkdir()
    node = Daemon(place, {"metadata_store": stores.new()}, fresh=True, environment={"PYTHONPATH": str(code)})
    bring_in(node, names)
    return node


def compared(clients: Sequence[Client]) -> list[float]:
    """Return each client's median time per page. The clients take turns fetching all pages."""
    seconds: list[list[float]] = [[] for _ in clients]
    for _ in range(ROUNDS):
        for pages in zip(*map(paged, clients), strict=True):
            for took, found in zip(pages, seconds, strict=True):
                found.append(took)
    return [median(each) for each in seconds]


def paged(client: Client) -> Iterator[float]:
    """Yield the time taken by each page of a complete recursive listing."""
    query: dict[str, Any] = {"recursive": "true", "limit": PAGE}
    while True:
        began = time.perf_counter()
        answer = client.directory(TOP, **query)
        yield time.perf_counter() - began
        following = answer.json().get("next_cursor")
        if following is None:
            break
        query["cursor"] = following


def report(what: str, values: Sequence[float], at_most: float) -> None:
    """Print one result line."""
    new, old = values
    print(f"{what}: {new:.1f} vs. {old:.1f}   ratio {new / old:.2f} (at most {at_most:g})")


if __name__ == "__main__":
    main(*sys.argv[1:])
