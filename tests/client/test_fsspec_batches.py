"""The fsspec file system keeps several entries in flight, and lists a tree with few requests."""

import json

import pytest

from callfs.client.fsspec_adapter import CallFSFileSystem
from callfs.client.parallel import IN_FLIGHT
from callfs.client.tree_copies import COPIES
from tests.support.in_flight import gate_requests

NAMES = [f"entry{number:02}/leaf" for number in range(20)]


def in_transaction(operation):
    def run(fs, top, local):
        with fs.transaction:
            operation(fs, top, local)
            fs.pipe_file(f"{top}/_SUCCESS", b"")

    return run


OPERATIONS = {
    "put": ("PUT", lambda fs, top, local: fs.put(str(local / "tree"), f"{top}-new", recursive=True)),
    "mkdir": ("POST", lambda fs, top, local: fs.put(str(local / "tree"), f"{top}-new", recursive=True)),
    "get": ("GET", lambda fs, top, local: fs.get(top, str(local / "back"), recursive=True)),
    "cat": ("GET", lambda fs, top, _: fs.cat(f"{top}/*/leaf")),
    "cat_ranges": ("GET", lambda fs, top, _: fs.cat_ranges(fs.find(top), 0, 1)),
    "pipe": ("PUT", lambda fs, top, _: fs.pipe(dict.fromkeys(fs.find(top), b"new"))),
    "copy": ("PUT", lambda fs, top, _: fs.copy(f"{top}/*/leaf", f"{top}-new/")),
    "mv": ("PATCH", lambda fs, top, _: fs.mv(f"{top}/*", f"{top}-new/", recursive=True)),
    "rm": ("DELETE", lambda fs, top, _: fs.rm(f"{top}/*/leaf")),
    "walk": ("GET", lambda fs, top, _: list(fs.walk(top))),
}
OPERATIONS |= {
    f"{name} in a transaction": (OPERATIONS[name][0], in_transaction(OPERATIONS[name][1]))
    for name in ("put", "cat")
}


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def fs(daemon, monkeypatch):
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    return CallFSFileSystem(skip_instance_cache=True)


@pytest.fixture
def top(fs, home, tmp_path):
    for name in NAMES:
        (tmp_path / "tree" / name).parent.mkdir(parents=True)
        (tmp_path / "tree" / name).write_text(name)
    fs.put(str(tmp_path / "tree"), f"default{home}/tree", recursive=True)
    return f"default{home}/tree"


@pytest.mark.parametrize("name", OPERATIONS)
def test_entries_in_flight(fs, top, tmp_path, monkeypatch, name):
    method, operation = OPERATIONS[name]
    gate = gate_requests(monkeypatch, IN_FLIGHT, method, r"/entry\d")
    operation(fs, top, tmp_path)
    assert IN_FLIGHT <= gate.peak <= IN_FLIGHT + 1
    assert gate.total == len(NAMES)


def test_a_tree_is_found_and_measured_with_one_request_each(fs, top, sent):
    sent.clear()
    assert fs.find(top) == [f"{top}/{name}" for name in NAMES]
    assert fs.du(top) == sum(map(len, NAMES))
    assert len(sent) == 2


@pytest.mark.parametrize("maxdepth", [1, 2, 3, None])
def test_find_agrees_with_a_walk(fs, top, maxdepth):
    fs.mkdir(f"{top}/empty/below/too")
    walked = fs.find(top, maxdepth, withdirs=True, detail=True, on_error="raise")
    assert fs.find(top, maxdepth, withdirs=True, detail=True) == walked


def test_a_transaction_publishes_its_last_file_only_after_all_others(fs, home):
    top = f"default{home}"
    fs.mkdir(f"{top}/taken")
    with pytest.raises(OSError, match="taken"), fs.transaction:
        fs.pipe({f"{top}/{name}": b"" for name in ("first", "taken", "_SUCCESS")})
    fs.pipe(f"{top}/later", b"")
    assert fs.find(top) == [f"{top}/first", f"{top}/later"]


def test_a_transaction_keeps_the_order_of_the_writes_to_one_file(fs, home):
    with fs.transaction:
        for number in range(5):
            fs.pipe_file(f"default{home}/log", b"%d" % number, "append")
    assert fs.cat(f"default{home}/log") == b"01234"


def test_a_transaction_ends_at_an_unclosed_file(fs, home):
    top = f"default{home}"
    with pytest.raises(ValueError, match="not closed"), fs.transaction:  # noqa: PT012
        fs.pipe(f"{top}/a", b"")
        fs.open(f"{top}/b", "wb")
        fs.pipe({f"{top}/c": b"", f"{top}/d": b""})
    assert fs.find(top) == [f"{top}/a"]


def test_the_server_copies_the_entries_of_a_tree_concurrently(fs, top, sent):
    fs.copy(top, f"{top}-new", recursive=True)
    (order,) = (json.loads(b"".join(each.body)) for each in sent if (each.method, each.target) == ("POST", COPIES))
    assert (order["jobs"], order["stop_on_error"]) == (IN_FLIGHT, True)
