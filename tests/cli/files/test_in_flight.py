"""Commands keep several entries in flight, and report them in order."""

import json
from threading import current_thread, main_thread
from unittest.mock import Mock

import pytest

from callfs.cli.files import remote_tree, transfer_pool
from callfs.cli.files.key_history import purge_items
from callfs.client import PermissionDenied, Purged
from callfs.client.connections import ConnectionPool
from callfs.client.parallel import IN_FLIGHT
from tests.cli.files.conftest import create
from tests.support.in_flight import Gate, gate_requests

NAMES = [f"entry{number:02}" for number in range(20)]


@pytest.fixture
def tree(run, folder, home):
    """Twenty directories with one file each, in ``tree`` on both sides."""
    create(folder / "tree", *(f"{name}/file{name[-2:]}" for name in NAMES))
    run("put", "tree", f"{home}/tree")


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize(
    ("command", "method", "pattern"),
    [
        ("put -r tree ~/new", "POST", "/entry"),
        ("put -r tree ~/new", "PUT", "/entry"),
        (f"put {' '.join(f'tree/{name}' for name in NAMES)} ~/new/", "POST", "/entry"),
        ("get -r ~/tree back", "GET", "/file0|/file1"),
        ("get ~/tree/* back/", "HEAD", "/entry"),
        ("sync --delete --allow-empty empty :~/tree", "DELETE", "/file0|/file1"),
        ("cp ~/tree/*/* ~/new/", "POST", "/new/"),
        (f"ls {' '.join(f'~/tree/{name}/*' for name in NAMES)}", "GET", "/v1/directories/.*/entry"),
        ("mv ~/tree/* ~/new/", "PATCH", "/entry"),
        ("rm -r ~/tree/*", "DELETE", "/entry"),
        ("chmod -R g+w ~/tree", "PATCH", "/entry"),
        ("tag -s a=b ~/tree/*/*", "PATCH", "/entry"),
        ("cat ~/tree/*/*", "GET", "/v1/directories/.*/entry"),
        (f"mkdir {' '.join(f'~/{name}' for name in NAMES)}", "POST", "/entry"),
    ],
    ids=lambda value: value[:24],
)
def test_entries_in_flight(run, folder, home, monkeypatch, command, method, pattern):
    (folder / "empty").mkdir()
    gate = gate_requests(monkeypatch, IN_FLIGHT, method, pattern)
    run(*command.replace("~", home).split())
    assert IN_FLIGHT <= gate.peak <= IN_FLIGHT + 1
    assert gate.total == len(NAMES) * (2 if command.startswith("chmod") else 1)


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize("command", ["get ~/tree/*/* back/", "cp ~/tree/*/* ~/new/"])
def test_the_files_that_a_pattern_has_listed_are_not_looked_up(run, home, monkeypatch, command):
    gate = gate_requests(monkeypatch, 1, "HEAD", "/file0|/file1")
    run(*command.replace("~", home).split())
    assert gate.total == 0


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize("command", ["ls -R ~/tree", "tree ~/tree", "sync :~/tree back"])
def test_a_large_tree_is_listed_concurrently(run, home, monkeypatch, command):
    monkeypatch.setattr(remote_tree, "PAGE_ENTRIES", 2)
    monkeypatch.setattr(remote_tree, "_ENTRIES_PER_LEVEL", 0)
    gate = gate_requests(monkeypatch, IN_FLIGHT, "GET", "/v1/directories/.*/entry")
    run(*command.replace("~", home).split())
    assert IN_FLIGHT <= gate.peak <= IN_FLIGHT + 1


@pytest.mark.parametrize(
    ("options", "is_large", "expected"), [("-j1", False, 1), ("-j6", True, 6), ("-r", True, 4)]
)
def test_the_number_of_transfers(run, folder, home, monkeypatch, options, is_large, expected):
    if is_large:
        monkeypatch.setattr(transfer_pool, "MIN_LARGE_BYTES", 1)
    gate = gate_requests(monkeypatch, expected, "PUT", "/entry")
    run("put", options, str(create(folder / "tree", *NAMES)), home)
    assert gate.peak == expected


def test_a_refused_directory_costs_one_error_and_the_rest_is_reported_in_order(run, folder, home, monkeypatch):
    paths, send = [f"{name}/below/file" for name in NAMES], ConnectionPool.send

    def refusing(pool, request):
        if NAMES[3] in request.target:
            raise PermissionDenied("refused")
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", refusing)
    create(folder / "tree", *paths)
    reports = [
        json.loads(run("put", "--json", jobs, "tree", f"{home}/{jobs}", status=4).stdout) for jobs in ("-j1", "-r")
    ]
    assert reports[0]["changes"] == reports[1]["changes"]
    assert (len(reports[1]["changes"]), len(reports[1]["errors"])) == (1 + 3 * len(NAMES) - 2, 1)


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize(("options", "expected"), [("-r", 8), ("-rj2", 2)])
def test_the_server_copies_several_directories_at_once(run, files, home, monkeypatch, options, expected):
    files.mkdir(f"{home}/new")
    gate = gate_requests(monkeypatch, expected, "POST", "/v1/copies")
    run("cp", options, f"{home}/tree/entry0*", f"{home}/new/")
    assert (gate.peak, gate.total) == (expected, 10)
    assert len(list(files.list(f"{home}/new", recursive=True))) == 20


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize("command", ["cp -rf ~/tree/* ~/new/", "get ~/tree/*/* back/"])
def test_no_source_costs_a_round_trip_of_its_own(run, home, monkeypatch, command):
    run("put", "tree", f"{home}/new")
    serial, send = [], ConnectionPool.send

    def counting(pool, request):
        if current_thread() is main_thread():
            serial.append(request)
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", counting)
    run(*command.replace("~", home).split())
    assert len(serial) < len(NAMES) / 2


def test_the_history_of_a_key_is_purged_concurrently_and_each_file_in_order():
    gate, purged, errors = Gate(IN_FLIGHT), [], Mock()

    def purge(path, version):
        with gate.passing():
            if (path, version) == (f"/{NAMES[-1]}", "old"):
                raise PermissionDenied("refused")
            purged.append((path, version))
            return Purged(purged=1, protected=0, denied=0)

    items = [Mock(entry=Mock(path=f"/{name}"), version=version) for name in NAMES for version in ("old", "new")]
    assert purge_items(Mock(purge=purge), items, errors).purged == len(purged) == len(items) - 2
    assert gate.peak == IN_FLIGHT
    assert all(purged.index((f"/{name}", "old")) < purged.index((f"/{name}", "new")) for name in NAMES[:-1])
    assert [call.args[1] for call in errors.add.mock_calls] == [f"/{NAMES[-1]}"]
