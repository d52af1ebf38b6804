"""Measures how the time for ``callfs redundancy status`` depends on the number of files."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from callfs.cli.connect import connect
from callfs.cli.redundancy.report import fetch_status, poll
from callfs.client.daemon import DaemonClient
from callfs.config.loader import load
from tests.support.cluster import running_cluster

_REAL_FILES = 30
_REQUESTS = 10
_CLONE_RECORDS = """
    WITH groups AS (
        SELECT array_agg(DISTINCT substring(key FROM '.*/')) AS prefixes
        FROM callfs_records WHERE key LIKE 'layout/%%'
    )
    INSERT INTO callfs_records
    SELECT prefixes[1 + number %% cardinality(prefixes)] || lpad(number::text, 26, '0'), '\\xc0'
    FROM groups, generate_series(1, %s) AS number
"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare two healthy clusters on PostgreSQL. The time excludes the start of the command, which is constant."""
    many = 10 * scale.directory_entries
    few = many // 100
    with _cluster(directory / "many", many) as large, _cluster(directory / "few", few) as small:
        times = interleave_pair(scale.load_rounds, lambda: _milliseconds(large), lambda: _milliseconds(small))
    yield compare(f"redundancy status at {many:,} files, vs. {few:,}", 2.0, times, "ms", "fewer", at_most=True)


@contextmanager
def _cluster(directory: Path, files: int) -> Iterator[DaemonClient]:
    """Run three nodes. Most files exist only in the layout index, because the status reads no inodes."""
    with running_cluster(directory, "postgres", settings={"server": {"workers": 1}}) as cluster:
        first = cluster.nodes[0]
        client = connect(load(first.config_path, {}, first.folder).config)
        for number in range(_REAL_FILES):
            cluster.nodes[number % 3].client().stored(f"/{number}", os.urandom(10_000))
        with psycopg.connect(first.settings["metadata_store"]["dsn"], autocommit=True) as connection:
            connection.execute(_CLONE_RECORDS, (files - _REAL_FILES,))
            connection.execute("ANALYZE callfs_records")
        poll(lambda: fetch_status(client), lambda status: status["state"] == "ok", 30)
        yield client


def _milliseconds(client: DaemonClient) -> float:
    began = time.perf_counter()
    for _ in range(_REQUESTS):
        if (status := fetch_status(client))["state"] != "ok":
            raise RuntimeError(f"the cluster is not healthy: {status}")
    return (time.perf_counter() - began) * 1000 / _REQUESTS
