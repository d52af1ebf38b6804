"""Compares searches by name in a large store with those of the last release. Higher is better."""

import statistics
import time
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from benchmarks.clients import UnexpectedResponse
from benchmarks.datasets import store_factory
from benchmarks.figures import FULL, Figure, Scale
from benchmarks.populate import OWNER, PROJECT_FILES, directory_of, path_of, populate
from benchmarks.servers import daemon
from benchmarks.subjects import WITHOUT_SCRUB
from callfs import paths
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_PATTERN, _WITHOUT_ACCENTS = "*résumé*77*", "*resume*77*"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Search 1,000,000 files in SQLite, and 200,000 in PostgreSQL."""
    released = extract_release(directory)
    for kind, files in (("sqlite", 1_000_000), ("postgres", 200_000)):
        with store_factory(kind, directory) as factory:
            settings = {"metadata_store": factory.new(), **WITHOUT_SCRUB}
            with daemon(directory / kind, settings, {"PYTHONPATH": str(released)}) as (node, _):
                yield from _compare(node, kind, files if scale is FULL else files // 10, scale.rounds)


def _compare(node: Daemon, kind: str, files: int, rounds: int) -> Iterator[Figure]:
    """Fill the store of a released daemon, and search it before and after an upgrade."""
    populate(node, files)
    expected = sorted(
        each for each in map(path_of, range(files)) if fnmatchcase(paths.name(each).lower(), _PATTERN)
    )
    small = directory_of(PROJECT_FILES - 1)
    in_small = sorted(each for each in map(path_of, range(PROJECT_FILES)) if paths.parent(each) == small)
    node.start()
    old, old_small = _seconds(node, 1, "/", expected, name=_PATTERN), _seconds(node, 50, small, in_small, name="*")
    node.environment.clear()
    node.restart()
    results = {
        f"by name among {files:,} files": (old, _seconds(node, rounds, "/", expected, name=_PATTERN)),
        "ignoring accents": (
            old,
            _seconds(node, rounds, "/", expected, name=_WITHOUT_ACCENTS, ignore_accents=True),
        ),
        "in a small directory": (old_small, _seconds(node, 50, small, in_small, name="*")),
    }
    for name, (before, now) in results.items():
        detail = f"{1000 * now:,.1f} vs. {1000 * before:,.1f} ms ({PREVIOUS_RELEASE})"
        yield Figure(f"speed of a search {name}, {kind}", before / now, detail)


def _seconds(node: Daemon, rounds: int, directory: str, expected: list[str], **criteria: Any) -> float:
    """Return the median time for all pages of a search."""
    times = []
    with Client(node.origin, node.keys[OWNER]) as client:
        for _ in range(rounds):
            started = time.perf_counter()
            found = [entry.path for entry in client.find(directory, **criteria)]
            times.append(time.perf_counter() - started)
            if found != expected or not found:
                raise UnexpectedResponse(f"a search found {len(found)} entries instead of {len(expected)}")
    return statistics.median(times)
