"""The fsspec adapter, against a real daemon."""

import errno
import gc
import gzip
import multiprocessing
import os
import pickle
import posixpath
import random
import tracemalloc
from dataclasses import replace

import fsspec
import pytest
from fsspec.tests import abstract

from callfs.client import CallFSError, Client, ConnectionFailed, ContentChanged, InvalidLogin, servers
from callfs.client.connections import ConnectionPool

CONTENT = random.Random(1).randbytes(1_000_000)


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def fs(daemon, no_login):
    logins = {"default": daemon.keys["alice"], "bob": daemon.keys["bob"], "wrong": "wrong"}
    servers.save(no_login, {name: servers.Server(daemon.origin, key) for name, key in logins.items()})
    return fsspec.filesystem("callfs")


@pytest.fixture
def top(home):
    return f"default{home}"


class TestConformance(
    abstract.AbstractFixtures,
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractPutTests,
    abstract.AbstractOpenTests,
    abstract.AbstractPipeTests,
):
    # fsspec expands the patterns of a copy as it does those of a download.
    test_copy_glob_edge_cases = pytest.mark.full(abstract.AbstractCopyTests.test_copy_glob_edge_cases)

    @pytest.fixture
    def fs(self, fs):
        return fs

    @pytest.fixture
    def fs_path(self, top):
        return top

    @pytest.fixture
    def fs_join(self):
        return posixpath.join


def test_a_move_warns_of_ended_links(fs, files, home, top, caplog):
    fs.pipe({f"{top}/{name}": b"" for name in "bc"})
    fs.pipe(f"{top}/a", b"", private=True)
    files.share(f"{home}/c")
    fs.mv(f"{top}/a", f"{top}/b")
    fs.mv(f"{top}/b", f"{top}/c")
    assert caplog.messages == [f"{home}/c: the links to the replaced file have ended (1)"]


def test_servers_and_logins(fs, daemon, home, top, monkeypatch):
    fs.pipe(f"{top}/secret", b"secret", private=True)
    with pytest.raises(PermissionError):
        fs.cat(f"callfs://bob{home}/secret")
    for check in (fs.exists, fs.isdir, fs.isfile, fs.find, lambda path: list(fs.walk(path))):
        with pytest.raises(PermissionError):
            check(f"wrong{home}")
    with pytest.raises(InvalidLogin, match="unknown server nowhere"):
        fs.ls("callfs://nowhere/")
    with pytest.raises(ValueError, match=r"callfs://default/.*storage_options"):
        fs.ls(f"callfs://{home}")
    with pytest.raises(TypeError, match=r"unknown storage option token; .* endpoint_url and key"):
        fsspec.filesystem("callfs", token="secret")
    assert daemon.keys["alice"] not in f"{fs!r} {vars(fs)} {fs.to_json()} {pickle.dumps(fs)}"
    assert top in fs.ls("callfs://default", detail=False)
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["bob"])
    with pytest.raises(PermissionError):
        fs.cat(f"{top}/secret")


def test_a_server_in_the_storage_options(fs, daemon, home, top):
    fs.pipe(f"{top}/secret", b"secret", private=True)
    bob = fsspec.filesystem("callfs", endpoint_url=daemon.origin, key=f"{daemon.keys['bob']}\n")
    for each in (bob, pickle.loads(pickle.dumps(bob))):
        assert top in each.ls("default", detail=False)
        with pytest.raises(PermissionError):
            each.cat(f"{top}/secret")
    for wrong in ("callfs://bob/", f"callfs://{home}"):
        with pytest.raises(ValueError, match="must start with callfs://default/"):
            bob.ls(wrong)
    for half in ({"key": "a"}, {"endpoint_url": daemon.origin}, {"endpoint_url": "", "key": ""}, {"ca_file": "a"}):
        with pytest.raises(InvalidLogin, match="both endpoint_url and key"):
            fsspec.filesystem("callfs", **half)


@pytest.mark.parametrize("transport", ["tls"])
def test_a_private_ca_in_the_storage_options(daemon, no_login, top):
    options = {"endpoint_url": daemon.origin, "key": daemon.keys["alice"]}
    assert fsspec.filesystem("callfs", ca_file=daemon.cert_path, **options).isdir(top)
    with pytest.raises(ConnectionFailed, match="not trusted"):
        fsspec.filesystem("callfs", **options).isdir(top)


def test_every_conformance_suite_runs():
    suites = {each for name, each in vars(abstract).items() if name.endswith("Tests")}
    assert suites == set(TestConformance.__bases__) - {abstract.AbstractFixtures}


@pytest.mark.parametrize("name", ["a b", "a%20b", "a#b", "a?b", "a*b", "a[x]b", "aäb 日本"])
def test_names(fs, files, home, top, name, tmp_path):
    fs.pipe(f"{top}/axb", b"bystander")
    with fs.open(f"callfs://{top}/{name}", "wb") as file:
        file.write(b"content")
    assert files.read(f"{home}/{name}") == fs.cat(f"{top}/{name}") == b"content"
    with fsspec.open(f"callfs://{top}/{name}") as file:
        assert file.read() == b"content"
    fs.cp(f"{top}/{name}", f"{top}/copy")
    fs.get(f"{top}/{name}", tmp_path / "local")
    assert fs.cat_file(f"{top}/copy") == (tmp_path / "local").read_bytes() == b"content"
    fs.mv(f"{top}/{name}", f"{top}/d/{name}/{name}")
    fs.cp(f"{top}/d/{name}", f"{top}/{name}", recursive=True)
    assert fs.ls(f"{top}/{name}", detail=False) == [f"{top}/{name}/{name}"]
    fs.rm([f"{top}/{name}", f"{top}/d"], recursive=True)
    assert fs.find(top) == [f"{top}/axb", f"{top}/copy"]


def test_reading(fs, top, sent):
    fs.pipe(path := f"{top}/f", CONTENT)
    for start, end in [(None, 5), (-5, None), (5, -5), (7, 7), (9, 3), (2_000_000, None), (999_999, 2_000_000)]:
        assert fs.cat_file(path, start, end) == CONTENT[start:end]
    for options in ({}, {"cache_type": "readahead", "block_size": 1000}):
        sent.clear()
        with fs.open(path, **options) as file:
            assert file.read(3) + b"".join(file) == CONTENT
        assert [request.method for request in sent] == ["HEAD", "GET"]
    with pytest.raises(IsADirectoryError):
        fs.open(top)


def test_a_pickled_file_keeps_its_version(fs, top):
    fs.pipe(f"{top}/f", b"first")
    with fs.open(f"{top}/f") as file:
        file.seek(2)
        pickled = pickle.dumps(file)
        with pickle.loads(pickled) as again:
            assert again.read() == b"rst"
        fs.pipe(f"{top}/f", b"other")
        for read in (file.read, lambda: pickle.loads(pickled)):
            with pytest.raises(ContentChanged):
                read()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_other_processes(fs, top):
    contents = {f"{top}/{number}": b"%d" % number for number in range(20)}
    fs.pipe(contents)
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(fs.cat, contents) == list(contents.values())
        with pytest.raises(FileNotFoundError):
            pool.apply(fs.cat, [f"{top}/nothing"])
        # The pool's SIGTERM would not end the children: they inherit the reactor's handler from earlier tests.
        pool.close()
        pool.join()


def test_listings_are_current(fs, files, home, top):
    assert fs.ls(top) == []
    files.write(f"{home}/f", b"abc")
    assert fs.ls(top) == fs.ls(f"{top}//./f") == [fs.info(f"{top}/f")]


OPENERS = {
    "binary": lambda fs, path: (fs.open(path, "wb"), b"new"),
    "text": lambda fs, path: (fs.open(path, "w"), "new"),
    "gzip": lambda fs, path: (fs.open(path, "wb", compression="gzip"), b"new"),
    "gzip text": lambda fs, path: (fs.open(path, "w", compression="gzip"), "new"),
    "url": lambda _, path: (fsspec.open(f"callfs://{path}", "w"), "new"),
    "gzip url": lambda _, path: (fsspec.open(f"callfs://{path}", "wb", compression="gzip"), b"new"),
}


@pytest.mark.parametrize("kind", OPENERS)
def test_only_a_completed_write_is_published(fs, top, kind):
    def write(error=None):
        opened, data = OPENERS[kind](fs, path)
        with opened as file:
            file.write(data)
            file.flush()
            assert fs.cat(path) == b"old"
            if error:
                raise error

    fs.pipe(path := f"{top}/f", b"old")
    try:
        write(KeyError())
    except KeyError:
        gc.collect()
        assert (fs.cat(path), fs.find(top)) == (b"old", [path])
        write()
    assert (gzip.decompress if "gzip" in kind else bytes)(fs.cat(path)) == b"new"


@pytest.mark.parametrize("kind", ["binary", "text", "gzip", "gzip text"])
def test_an_abandoned_file_is_not_published(fs, top, kind):
    held = list(OPENERS[kind](fs, f"{top}/f"))
    held[0].write(held[1])
    with pytest.warns(RuntimeWarning, match="never closed"):
        held.clear()
    assert fs.ls(top) == []


def test_closing_in_a_handler_does_not_report_success(fs, top):
    file = fs.open(f"{top}/f", "wb")
    try:
        raise KeyError
    except KeyError:
        with pytest.raises(KeyError, match="was not written"):
            file.close()
    assert fs.ls(top) == []


def test_modes_and_options(fs, files, home, top):
    path = f"{top}/f"
    first, second = fs.open(path, "xb", private=True, tags={"a": "b"}), fs.open(path, "xb")
    first.write(b"first")
    first.close()
    with pytest.raises(FileExistsError):
        second.close()
    for mode in ("a+b", "r+b", "w+b"):
        with pytest.raises(NotImplementedError, match="use r, w, x or a"):
            fs.open(path, mode)
    with pytest.raises(TypeError, match="unknown option acl"):
        fs.open(path, "wb", acl="private")
    fs.touch(path, truncate=False)
    entry = files.stat(f"{home}/f")
    assert (fs.cat(path), entry.is_private, entry.tags) == (b"first", True, {"a": "b"})


def test_transaction(fs, top):
    def write(name, error=None):
        with fs.transaction:
            fs.write_text(f"{top}/{name}", "text")
            fs.pipe(f"{top}/{name}2", b"bytes")
            assert fs.ls(top) == []
            if error:
                raise error

    with pytest.raises(KeyError):
        write("a", KeyError())
    write("b")
    assert fs.cat(f"{top}/*") == {f"{top}/b": b"text", f"{top}/b2": b"bytes"}


def test_a_write_needs_little_memory(fs, top):
    tracemalloc.start()
    try:
        with fs.open(f"{top}/f", "wb") as file:
            for _ in range(50):
                file.write(CONTENT)
        fs.pipe_file(f"{top}/f", CONTENT, mode="append")
        assert tracemalloc.get_traced_memory()[1] < 20_000_000
    finally:
        tracemalloc.stop()
    assert (fs.size(f"{top}/f"), fs.tail(f"{top}/f", 9)) == (51 * len(CONTENT), CONTENT[-9:])


def test_directories(fs, top):
    fs.makedirs("default", exist_ok=True)
    fs.touch(f"{top}/d/f")
    for kind, call in [
        (FileExistsError, lambda: fs.mkdir(f"{top}/d")),
        (FileExistsError, lambda: fs.makedirs(f"{top}/d/f", exist_ok=True)),
        (FileNotFoundError, lambda: fs.mkdir(f"{top}/a/b", create_parents=False)),
        (FileNotFoundError, lambda: fs.rm(f"{top}/nothing", recursive=True)),
        (NotADirectoryError, lambda: fs.rmdir(f"{top}/d/f")),
        (OSError, lambda: fs.rm(f"{top}/d")),
        (CallFSError, lambda: fs.rm("default", recursive=True)),
    ]:
        with pytest.raises(kind):
            call()
    assert fs.find(top, withdirs=True) == [top, f"{top}/d", f"{top}/d/f"]


@pytest.mark.parametrize(
    ("source", "target", "result"),
    [
        ("a/x", "b/x", "a/s/y b/x"),
        ("a/x", "new/", "a/s/y b/x new/x"),
        ("a", "new", "b/x new/s/y new/x"),
        ("a", "b", "b/a/s/y b/a/x b/x"),
        ("a/", "b", "b/s/y b/x"),
        ("a/*", "new", "b/x new/s/y new/x"),
        ("*/x", "new", "a/s/y new/a/x new/b/x"),
        ("a", "a", "a/s/y a/x b/x"),
    ],
)
def test_move(fs, top, sent, source, target, result):
    fs.pipe({f"{top}/{name}": b"" for name in ("a/x", "a/s/y", "b/x")})
    sent.clear()
    fs.mv(f"{top}/{source}", f"{top}/{target}", recursive=True)
    assert not {"PUT", "DELETE"} & {request.method for request in sent}
    assert fs.find(top) == [f"{top}/{name}" for name in result.split()]


def test_a_move_loses_nothing(fs, home, top):
    contents = {f"{top}/{name}": name.encode() for name in ("a/x", "b/a/y", "b/x", "c/x/z")}
    fs.pipe(contents)
    for source, target in (
        ([f"{top}/a/x", f"{top}/b/x"], top),
        (f"{top}/a", f"{top}/b"),
        (f"{top}/a/x", f"{top}/c"),
    ):
        with pytest.raises(OSError):  # noqa: PT011
            fs.mv(source, target, recursive=True)
    with pytest.raises(OSError, match="another server") as raised:
        fs.mv(f"{top}/a/x", f"bob{home}/x")
    assert (raised.value.errno, fs.cat(fs.find(top))) == (errno.EXDEV, contents)


def test_copies(fs, daemon, line, home, top, no_login):
    remote = servers.Server(f"http://127.0.0.1:{line.port}", daemon.keys["alice"])
    servers.save(no_login, servers.load(no_login) | {"remote": remote})
    fs.pipe(f"{top}/a", CONTENT)
    fs.cp(f"remote{home}/a", f"remote{home}/b")
    assert line.passed_bytes < 10_000
    fs.cp(f"callfs://remote{home}/b", f"callfs://{top}/c")
    assert (line.passed_bytes > len(CONTENT), fs.cat(f"{top}/c")) == (True, CONTENT)


def test_the_copy_of_a_private_directory_is_private(fs, home, top):
    fs.mkdir(f"{top}/a", private=True)
    fs.touch(f"{top}/a/secret name")
    fs.cp(f"{top}/a", f"{top}/b", recursive=True)
    with pytest.raises(PermissionError):
        fs.ls(f"bob{home}/b")


@pytest.mark.parametrize("cache", ["simplecache", "filecache", "blockcache"])
def test_caching_layers(fs, top, cache, tmp_path):
    fs.pipe(f"{top}/f", CONTENT)
    with fsspec.open(f"{cache}::callfs://{top}/f", **{cache: {"cache_storage": str(tmp_path / "cache")}}) as file:
        assert file.read() == CONTENT


@pytest.mark.tools
def test_one_column_transfers_a_small_part(fs, daemon, line, top, monkeypatch):
    import numpy as np
    import pandas as pd

    table = pd.DataFrame(np.random.default_rng(1).random((40_000, 50))).add_prefix("c")
    table.to_parquet(url := f"callfs://{top}/wide #1?.parquet", row_group_size=20_000)
    size = fs.size(url)
    monkeypatch.setenv("CALLFS_CLIENT_URL", f"http://127.0.0.1:{line.port}")
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    for column in ("c0", "c31"):
        line.passed_bytes = 0
        assert pd.read_parquet(url, columns=[column]).equals(table[[column]])
        assert size / 60 < line.passed_bytes < size / 20
    assert pd.read_parquet(url).equals(table)


@pytest.mark.tools
def test_pandas_and_pyarrow(fs, files, home, top):
    import pandas as pd
    import pyarrow.parquet as pq

    class Unprintable:
        def __str__(self):
            raise KeyError

    table = pd.DataFrame({"city": ["a b", "Köln/%", "a b"], "n": [1, 2, 3]})
    for _ in range(2):
        table.to_parquet(f"callfs://{top}/set", partition_cols=["city"], existing_data_behavior="delete_matching")
    assert sorted(pd.read_parquet(f"callfs://{top}/set/").itertuples(index=False)) == [
        (1, "a b"),
        (2, "Köln/%"),
        (3, "a b"),
    ]
    for name in ("t.csv", "t.csv.gz", "t.csv.zip"):
        table.to_csv(f"callfs://{top}/{name}", index=False)
        with pytest.raises(KeyError):
            pd.DataFrame({"n": [1, Unprintable()]}).to_csv(f"callfs://{top}/{name}", chunksize=1)
        assert pd.read_csv(f"callfs://{top}/{name}").equals(table)
    table.to_parquet(f"callfs://{top}/t.parquet")
    with files.open(f"{home}/t.parquet") as file:
        assert pq.read_table(file).to_pandas().equals(table)
    with pytest.raises(FileNotFoundError):
        pd.read_parquet(f"callfs://{top}/nothing")
    with pytest.raises(PermissionError):
        pd.read_csv(f"callfs://wrong{home}/t.csv")


def test_content_stays_private_when_it_leaves_a_private_directory(fs, daemon, top, tmp_path):
    def is_private(path):
        return not fs.info(path)["mode"] & 0o004

    fs.mkdir(f"{top}/own", private=True)
    fs.pipe({f"{top}/{name}": b"content" for name in ("own/d/a", "own/b", "existing")})
    fs.cp(f"{top}/own/d/a", f"{top}/own/b")
    fs.cp(f"{top}/own/d/a", f"{top}/existing")
    fs.cp(f"{top}/own/d", f"{top}/tree", recursive=True)
    fs.cp(f"{top}/own/d/a", other := f"{top}/other".replace("default", "bob", 1))
    assert [is_private(each) for each in (f"{top}/own/b", f"{top}/existing", f"{top}/tree", other)] == [0, 1, 1, 1]
    fs.get(f"{top}/own/d", str(tmp_path / "d"), recursive=True)
    assert [(tmp_path / name).stat().st_mode & 0o077 for name in ("d", "d/a")] == [0, 0]
    fs.put(str(tmp_path / "d"), f"{top}/uploaded", recursive=True)
    fs.put(str(tmp_path / "d/a"), f"{top}/own/b")
    assert [is_private(f"{top}/{name}") for name in ("uploaded", "uploaded/a", "own/b")] == [1, 1, 0]


def test_a_transaction_does_not_publish_an_unclosed_file(fs, top):
    fs.pipe(path := f"{top}/file", b"old")
    with pytest.raises(ValueError, match="not closed"), fs.transaction:  # noqa: PT012
        file = fs.open(path, "w")
        file.write("new")
    assert fs.cat(path) == b"old"


def test_moves_do_not_replace_their_own_sources(fs, top):
    log, first, second = (f"{top}/log{suffix}" for suffix in ("", "1", "2"))
    fs.pipe({log: b"0", first: b"1"})
    with pytest.raises(FileExistsError):
        fs.mv([log, first], [first, second])
    fs.mv([first, log], [second, first])
    assert fs.cat([first, second]) == {first: b"0", second: b"1"}


def test_patterns_below_a_directory_that_looks_like_one(fs, top):
    fs.pipe({f"{top}/{name}": b"" for name in ("run[1]/a", "run1/a", "run1/d/b")})
    fs.rm(f"{top}/run[1]/*")
    fs.mv(f"{top}/run1/**", f"{top}/out", recursive=True)
    assert fs.find(top) == [f"{top}/out/a", f"{top}/out/d/b"]


def test_write_options_as_storage_options(fs, top):
    with fsspec.open(f"callfs://{top}/private", "w", private=True) as file:
        file.write("text")
    fs.pipe(f"{top}/ordinary", b"text")
    assert [fs.info(f"{top}/{name}")["mode"] for name in ("private", "ordinary")] == [0o600, 0o644]


def test_a_key_without_its_url_is_not_replaced_by_the_saved_one(fs, top, monkeypatch):
    monkeypatch.setenv("CALLFS_CLIENT_KEY", "limited")
    for use in (servers.connect, lambda: fs.ls(top)):
        with pytest.raises(InvalidLogin, match="CALLFS_CLIENT_URL is not"):
            use()


def test_appending(fs, top):
    for line in ("one\n", "", "two\n"):
        for name, options in (("f", {"encoding": "utf-16"}), ("f.gz", {"compression": "infer"})):
            with fs.open(f"{top}/{name}", "a", **options) as file:
                file.write(line)
    assert fs.cat(f"{top}/f") == "one\ntwo\n".encode("utf-16")
    assert gzip.decompress(fs.cat(f"{top}/f.gz")) == b"one\ntwo\n"
    with fs.transaction, pytest.raises(NotImplementedError, match="mode ab"):
        fs.put_file(__file__, f"{top}/f", mode="append")
    with pytest.raises(IsADirectoryError):
        fs.open(top, "ab")


def test_an_append_cannot_change_stored_bytes(fs, top):
    fs.pipe(f"{top}/f", b"old")
    with fs.open(f"{top}/f", "ab") as file:
        assert file.tell() == 3
        with pytest.raises(OSError, match="appending"):
            file.seek(0)
        file.write(b"new")
        assert (file.tell(), fs.cat(f"{top}/f")) == (6, b"old")
    assert fs.cat(f"{top}/f") == b"oldnew"


def test_an_append_keeps_the_attributes(fs, files, home, top):
    files.write(f"{home}/f", b"old", private=True, content_type="text/x-log", tags={"a": "é"}, metadata={"b": "c"})
    files.change(f"{home}/f", headers={"Content-Language": "de"})
    before = files.stat(f"{home}/f")
    fs.pipe_file(f"{top}/f", b"", mode="append")
    assert files.stat(f"{home}/f") == before
    fs.pipe_file(f"{top}/f", b"new", mode="append", tags={"d": "e"})
    after = files.stat(f"{home}/f")
    assert (after.size, after.tags) == (6, {"a": "é", "d": "e"})
    for name in ("mode", "content_type", "metadata", "headers"):
        assert getattr(after, name) == getattr(before, name)


@pytest.fixture
def around_next_put(monkeypatch):
    """A function that installs a wrapper, which is called with a function that sends the request."""
    send, wrappers = ConnectionPool.send, []

    def wrapped(pool, request):
        if request.method == "PUT" and wrappers:
            return wrappers.pop()(lambda: send(pool, request))
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", wrapped)
    return wrappers.append


@pytest.mark.parametrize("old", [b"", b"old "])
def test_an_append_keeps_a_concurrent_one(fs, top, around_next_put, old):
    def overtake(send):
        fs.pipe_file(f"{top}/f", b"line ", mode="append")
        return send()

    if old:
        fs.pipe(f"{top}/f", old)
    around_next_put(overtake)
    fs.pipe_file(f"{top}/f", b"line ", mode="append", private=True)
    assert fs.cat(f"{top}/f") == old + b"line line "


def test_an_append_is_not_applied_twice(fs, top, around_next_put):
    def lose_response(send):
        send().read()
        raise ConnectionFailed("the line is down", sent=True)

    fs.pipe(f"{top}/f", b"old")
    around_next_put(lose_response)
    with pytest.raises(ConnectionFailed, match="may have been appended"):
        fs.pipe_file(f"{top}/f", b"new", mode="append")
    assert fs.cat(f"{top}/f") == b"oldnew"


def test_an_append_that_did_not_arrive_is_repeated(fs, top, around_next_put):
    def lose_request(send):
        raise ConnectionFailed("the line is down", sent=True)

    fs.pipe(f"{top}/f", b"old")
    around_next_put(lose_request)
    fs.pipe_file(f"{top}/f", b"new", mode="append")
    assert fs.cat(f"{top}/f") == b"oldnew"


@pytest.mark.tools
@pytest.mark.parametrize(("name", "compression"), [("t.csv", None), ("t.csv.gz", "gzip")])
def test_dask_writes_one_file(fs, top, name, compression):
    import dask.dataframe as dd
    import pandas as pd

    table, url = pd.DataFrame({"n": range(20)}), f"callfs://{top}/{name}"
    dd.from_pandas(table, npartitions=3).to_csv(url, single_file=True, index=False, compression=compression)
    assert pd.read_csv(url).equals(table)
    table.to_csv(url, mode="a", header=False, index=False)
    assert list(pd.read_csv(url)["n"]) == 2 * list(range(20))


@pytest.mark.tools
@pytest.mark.filterwarnings("ignore:UPath 'callfs' filesystem not explicitly implemented")
def test_universal_pathlib(fs, files, home, top):
    from upath import UPath

    root = UPath(f"callfs://{top}")
    directory, file = root / "a/b", root / "a/b/f #1.txt"
    with pytest.raises(FileNotFoundError):
        directory.mkdir()
    directory.mkdir(parents=True)
    directory.mkdir(exist_ok=True)
    with pytest.raises(FileExistsError):
        directory.mkdir()
    (root / "secret").mkdir(mode=0o744)
    assert [files.stat(f"{home}/{name}").is_private for name in ("a/b", "secret")] == [False, True]

    file.touch()
    file.write_text("one")
    with file.open("a", buffering=4096) as opened:
        opened.write(" two")
    file.touch()
    assert (file.read_text(), file.stat().st_size) == ("one two", 7)
    assert (file.is_file(), file.is_dir(), file.is_symlink(), (file / "x").exists()) == (True, False, False, False)
    assert list(directory.iterdir()) == list(root.rglob("*.txt")) == list(root.glob("a/*/f*")) == [file]
    assert [name for _, _, names in root.walk() for name in names] == [file.name]
    assert file.samefile((directory / ".." / "b" / file.name).resolve())

    copy = file.copy(root / "copy").rename(root / "renamed").move_into(directory)
    assert copy.read_bytes() == b"one two"
    assert not copy.samefile(file)
    copy.unlink()
    copy.unlink(missing_ok=True)
    directory.copy(root / "tree").rename(root / "moved")
    with pytest.raises(OSError, match="not empty"):
        directory.rmdir(recursive=False)
    directory.rmdir(recursive=True)
    assert fs.find(top) == [f"{top}/moved/{file.name}"]


def test_a_closed_upload_names_the_owner_of_its_directory(fs, daemon, home, top, tmp_path, caplog):
    with Client(daemon.origin, daemon.keys["bob"]) as bob:
        bob.mkdir(f"{home}/his", private=True)
        bob.set_grants(f"{home}/his", {"user:alice": "write", "user:bob": None})
    (tmp_path / "f").touch(0o600)
    fs.put_file(str(tmp_path / "f"), f"{top}/his/f")
    assert "has the readers of its directory, so user:bob can read it" in caplog.text


def test_a_listing_cannot_direct_a_download_elsewhere(fs, files, home, top, tmp_path, monkeypatch):
    outside = tmp_path / "outside"
    files.write(f"{home}{outside}", b"from the server")
    listed = replace(files.stat(f"{home}{outside}"), path=f"{home}/{outside}")
    monkeypatch.setattr(Client, "list", lambda *_, **__: iter([listed]))
    with pytest.raises(ValueError, match="empty name"):
        fs.get(top, str(tmp_path / "target"), recursive=True)
    assert not outside.exists()


def test_a_short_alias_on_windows_merges_no_directories(fs, files, home, top, tmp_path, monkeypatch):
    """Windows finds a directory under its 8.3 alias, but does not list that name."""
    files.write(f"{home}/LONGNA~1/f", b"from the server")
    (target := tmp_path / "OWN~1").mkdir()
    (target / "long name").mkdir()
    (target / "long name/f").write_text("kept")
    (target / "LONGNA~1").symlink_to("long name")
    monkeypatch.setattr("callfs.client.fsspec_adapter.WINDOWS", True)
    with monkeypatch.context() as patch:
        listdir = os.listdir
        patch.setattr(os, "listdir", lambda path: [name for name in listdir(path) if "~" not in name])
        with pytest.raises(FileExistsError, match=r"short alias.*LONGNA~1"):
            fs.get(f"{top}/", f"{target}/", recursive=True)
    assert (target / "long name/f").read_text() == "kept"
    (target / "LONGNA~1").unlink()
    fs.get(f"{top}/", f"{target}/", recursive=True)
    assert (target / "LONGNA~1/f").read_text() == "from the server"
