"""Measures what the history costs: deleting, restoring and renaming trees, and large purges."""

import contextlib
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.servers import USER, daemon
from benchmarks.usage import clone_files
from benchmarks.wrk import LoadGenerator
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.forking import child_environment

_FEW = 10
_FILES_PER_DIRECTORY = 1000
_REPEATS = 50
_SECONDS = 1
_PURGE_ROUNDS = 3
"""A purge under load takes minutes."""
_KEEP = 7 * 86_400
_INLINE = {"inline_max_size": "4KiB"}


def measure_trees(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare deleting and restoring a large tree with a small one, on one node."""
    many = scale.directory_entries
    with _node_with_trees(directory / "node", 1, many) as (_, client):
        client.set_policy("/0", history={"keep": _KEEP})
        client.mkdir("/few")
        client.set_policy("/few", history={"keep": _KEEP})
        for number in range(_FEW):
            client.write(f"/few/{number}", b"x")

        def milliseconds(path: str) -> float:
            began = time.perf_counter()
            for _ in range(_REPEATS):
                client.remove(path, recursive=True)
                client.restore(path)
            return (time.perf_counter() - began) * 1000 / _REPEATS

        times = interleave_pair(scale.load_rounds, partial(milliseconds, "/0"), partial(milliseconds, "/few"))
        assert client.usage("/0").files == many
    yield compare(f"delete and restore {many:,} files, vs. {_FEW}", times, "ms", "fewer")


def measure_renames(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare renaming a directory that has many versions with one that has a few, on one node."""
    with (
        daemon(directory / "node", {"backend": _INLINE}) as (node, _),
        Client(node.origin, node.keys[USER]) as client,
    ):
        load, many = LoadGenerator(node), 0
        _prepare_overwrites(load, "many")
        while many < scale.directory_entries:
            load.overwrite("many", 10 * _SECONDS)
            with contextlib.closing(sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)) as connection:
                [(many,)] = connection.execute("SELECT count(*) FROM records WHERE key GLOB 'history//many/*'")
        client.write("/few/file", b"x")
        client.set_policy("/few", history={"keep": _KEEP, "overwrites": True})
        for _ in range(_FEW):
            client.write("/few/file", b"x")

        def milliseconds(path: str) -> float:
            began = time.perf_counter()
            for _ in range(_REPEATS):
                client.move(path, path + "-renamed")
                client.move(path + "-renamed", path)
            return (time.perf_counter() - began) * 1000 / (2 * _REPEATS)

        times = interleave_pair(scale.load_rounds, partial(milliseconds, "/many"), partial(milliseconds, "/few"))
        client.move("/many", "/moved")
        assert next(client.history("/moved", recursive=True)).entry.path.startswith("/moved/")
    yield compare(f"rename a directory with {many:,} versions, vs. {_FEW}", times, "ms", "fewer")


def measure_purges(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the latency of PUTs during a purge with that before it. A tree expires, and versions are purged."""
    files, versions = scale.directory_entries, scale.directory_entries // 5
    with (
        _node_with_trees(directory / "node", _PURGE_ROUNDS, files) as (node, client),
        ThreadPoolExecutor(1) as thread,
    ):
        load, trees = LoadGenerator(node), iter(range(_PURGE_ROUNDS))
        _prepare_overwrites(load, "kept")

        def expire_tree() -> Callable[[], bool]:
            client.remove(f"/{next(trees)}", recursive=True)  # it has no keep, so it expires immediately
            return partial(_has_removed_tree, node)

        def purge_versions() -> Callable[[], bool]:
            written = 0.0
            while written < versions:
                written += load.overwrite("kept", _SECONDS).rate * _SECONDS
            return thread.submit(client.purge, "/kept", recursive=True).running

        def quiet() -> float:
            return statistics.median(load.put(_SECONDS).p99_ms for _ in range(5))

        for name, start in (
            (f"{versions:,} versions", purge_versions),
            (f"a tree of {files:,} files", expire_tree),
        ):
            times = interleave_pair(_PURGE_ROUNDS, partial(_p99_during, load, start), quiet)
            yield compare(f"PUT p99 during a purge of {name}", times, "ms", "no purge")


def _p99_during(load: LoadGenerator, start: Callable[[], Callable[[], bool]]) -> float:
    """Start a purge, and return the median of the 99th percentiles of the load runs until it has ended."""
    is_running = start()
    percentiles = [load.put(_SECONDS).p99_ms]
    while is_running():
        percentiles.append(load.put(_SECONDS).p99_ms)
    return statistics.median(percentiles)


def _has_removed_tree(node: Daemon) -> bool:
    """Return whether a tree is still in the history or is being taken apart. Both parents' IDs start with ff."""
    with contextlib.closing(sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)) as connection:
        query = "SELECT 1 FROM inodes WHERE parent_id >= x'ff' AND name > '' LIMIT 1"
        return bool(connection.execute(query).fetchall())


def _prepare_overwrites(load: LoadGenerator, name: str) -> None:
    load.overwrite(name, 3 * _SECONDS)
    with Client(load.node.origin, load.node.keys[USER]) as client:
        client.set_policy(f"/{name}", history={"keep": _KEEP, "overwrites": True})


@contextlib.contextmanager
def _node_with_trees(directory: Path, trees: int, files: int) -> Iterator[tuple[Daemon, Client]]:
    """Run a node with the trees ``/0``, ``/1`` and so on. One file per directory is uploaded; SQL adds the rest."""
    with daemon(directory, {"backend": _INLINE}) as (node, _):
        with Client(node.origin, node.keys[USER]) as client:
            for tree in range(trees):
                for number in range(files // _FILES_PER_DIRECTORY):
                    client.write(f"/{tree}/{number}/0", bytes(1024))
        node.terminate()
        clone_files(node.database, _FILES_PER_DIRECTORY - 1)
        node.start()
        recount = [sys.executable, "-m", "callfs", "fsck", "--recount", "-c", str(node.config_path)]
        subprocess.run(recount, check=True, capture_output=True, env=child_environment())
        with Client(node.origin, node.keys[USER]) as client:
            yield node, client
