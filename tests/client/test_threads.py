"""The objects of the client, each shared by several threads, and the libraries that share them."""

import gzip
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import fsspec
import pytest

from callfs.client import Client, fsspec_files

THREADS = 8
LINES = [b"%015d\n" % number for number in range(40_000)]
CONTENT = b"".join(LINES)
ROWS = 400_000
TOTAL = sum(range(ROWS))


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def options(daemon, no_login):
    return {"endpoint_url": daemon.origin, "key": daemon.keys["alice"]}


@pytest.fixture
def fs(options):
    return fsspec.filesystem("callfs", skip_instance_cache=True, **options)


@pytest.fixture
def url(home):
    return f"callfs://default{home}/file"


@pytest.fixture
def frequent_switches():
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


def in_threads(function):
    """Return the results of calls that start together. Each gets its number."""
    barrier = threading.Barrier(THREADS)

    def run(number):
        barrier.wait()
        return function(number)

    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(run, range(THREADS)))


@pytest.mark.parametrize("method", ["read", "readline"])
@pytest.mark.parametrize("kind", ["download", "none", "readahead"])
def test_readers_of_one_file_get_each_part_once(files, fs, home, url, frequent_switches, kind, method):
    files.write(f"{home}/file", content := CONTENT[: len(CONTENT) // 4])
    with (
        files.open(f"{home}/file") if kind == "download" else fs.open(url, cache_type=kind, block_size=999) as file
    ):
        parts = in_threads(lambda _: list(iter(lambda: getattr(file, method)(1600), b"")))
    assert b"".join(sorted(part for own in parts for part in own)) == content


@pytest.fixture
def in_other_thread():
    """A function that completes a call in a second thread, which is always the same one."""
    with ThreadPoolExecutor(1) as pool:
        yield lambda function, *arguments: pool.submit(function, *arguments).result()


@pytest.mark.parametrize("method", ["read", "readline"])
def test_a_read_follows_the_seek_of_its_own_thread(fs, url, in_other_thread, method):
    fs.pipe(url, CONTENT)
    with fs.open(url) as file:
        read = getattr(file, method)
        file.seek(16 * 10)
        in_other_thread(file.seek, 16 * 50)
        assert (file.tell(), read(16)) == (16 * 10, LINES[10])
        assert in_other_thread(read, 16) == LINES[50]

        file.seek(16 * 20)
        in_other_thread(file.seek, 16 * 60)
        assert [in_other_thread(read, 16) for _ in range(2)] == LINES[60:62]
        assert file.seek(16, 1) == 16 * 21
        assert read(16) == LINES[21]


@pytest.mark.parametrize("method", ["read", "readline"])
def test_a_file_that_is_handed_between_threads_has_one_position(fs, url, in_other_thread, method):
    fs.pipe(url, CONTENT)
    with fs.open(url) as file:
        read = getattr(file, method)
        file.seek(16 * 10)
        assert in_other_thread(read, 16) == LINES[10]
        assert file.tell() == 16 * 11
        assert [read(16), in_other_thread(read, 16), read(16)] == LINES[11:14]


def test_a_range_is_independent_of_other_ranges(fs, url):
    """The background cache of fsspec fetches a range while its caller fetches another."""
    fs.pipe(url, CONTENT)
    with fs.open(url) as file:

        def read(seed):
            for start in random.Random(seed).sample(range(len(CONTENT)), 10):
                assert file._fetch_range(start, start + 70_000) == CONTENT[start : start + 70_000]

        in_threads(read)


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_writers_of_one_file_lose_nothing(fs, url, monkeypatch, frequent_switches, sent, compression):
    monkeypatch.setattr(fsspec_files, "MAX_MEMORY_BYTES", 20_000)
    file = fs.open(url, "wb", compression=compression)
    in_threads(lambda number: file.writelines(LINES[number::THREADS]))
    sent.clear()
    sizes = in_threads(lambda _: file.close() or fs.size(url))
    assert [request.method for request in sent].count("PUT") == 1
    stored = fs.cat(url)
    assert sizes == [len(stored)] * THREADS
    assert sorted((gzip.decompress(stored) if compression else stored).splitlines(keepends=True)) == LINES


def test_readers_of_one_watch_get_each_change_once(files, home):
    watch = files.watch(home)
    for number in range(2 * THREADS):
        files.write(f"{home}/{number}", b"")
    paths = [path for own in in_threads(lambda _: [each.path for each in islice(watch, 2)]) for path in own]
    assert sorted(paths) == sorted(f"{home}/{number}" for number in range(2 * THREADS))


def test_a_client_can_be_closed_while_it_is_used(daemon, home, tmp_path, frequent_switches):
    client = Client(daemon.origin, daemon.keys["alice"])
    client.write(f"{home}/shared", CONTENT)

    def work(number):
        for line in LINES[number : 5 * THREADS : THREADS]:
            client.write(f"{home}/{number}", line)
            assert client.read(f"{home}/{number}") == line
            client.close()
        client.download(f"{home}/shared", tmp_path / "shared")
        assert (tmp_path / "shared").read_bytes() == CONTENT
        client.close()

    in_threads(work)


def test_a_transaction_has_the_files_of_all_threads(fs, url, frequent_switches):
    with fs.transaction:
        in_threads(lambda number: fs.pipe({f"{url}/{number}-{each}": b"" for each in range(5)}))
        assert not fs.exists(url)
    assert len(fs.find(url)) == 5 * THREADS


@pytest.fixture
def table(fs, url):
    """A Parquet file with many row groups, which libraries read in parallel."""
    import numpy as np
    import pyarrow as pa
    import pyarrow.parquet as pq

    table = pa.table({"x": np.random.default_rng(1).permutation(ROWS), "y": np.arange(ROWS)})
    with fs.open(url, "wb") as file:
        pq.write_table(table, file, row_group_size=ROWS // 20, compression="none", use_dictionary=False)
    return table


@pytest.mark.tools
def test_duckdb(fs, url, table):
    import duckdb

    for _ in range(20):
        # A connection caches what it has read.
        with duckdb.connect(config={"threads": THREADS, "autoinstall_known_extensions": False}) as database:
            database.register_filesystem(fs)
            assert database.sql(f"select sum(x) from read_parquet('{url}')").fetchall() == [(TOTAL,)]


@pytest.mark.tools
def test_duckdb_writes_partitions(fs, url):
    import duckdb

    with duckdb.connect(config={"threads": THREADS, "autoinstall_known_extensions": False}) as database:
        database.register_filesystem(fs)
        rows = f"select range as x, range % 5 as part from range({ROWS})"
        database.sql(f"copy ({rows}) to '{url}' (format parquet, partition_by part)")
        assert database.sql(f"select sum(x) from '{url}/*/*.parquet'").fetchall() == [(TOTAL,)]


@pytest.mark.tools
def test_pyarrow(files, fs, home, url, table):
    import pyarrow.parquet as pq

    assert all(in_threads(lambda _: pq.read_table(url, filesystem=fs).equals(table)))
    for file in (fs.open(url), files.open(f"{home}/file")):
        with file:
            assert pq.read_table(file, use_threads=True, pre_buffer=True).equals(table)


@pytest.mark.tools
def test_polars(fs, url, table):
    import polars as pl
    import pyarrow.dataset as ds

    def total(number):
        if number % 2:
            return pl.scan_pyarrow_dataset(ds.dataset(url, filesystem=fs)).collect()["x"].sum()
        with fs.open(url) as file:
            return pl.read_parquet(file)["x"].sum()

    assert in_threads(total) == [TOTAL] * THREADS


@pytest.mark.tools
def test_pandas_with_storage_options(options, url, table):
    import pandas as pd

    assert in_threads(lambda _: pd.read_parquet(url, storage_options=options)["x"].sum()) == [TOTAL] * THREADS
