"""The commands and an overloaded server."""

import random
from types import SimpleNamespace

import pytest

from callfs.client import base
from callfs.client.retries import Retries
from tests.cli.files.conftest import create
from tests.support.busy_proxy import BusyProxy, refuse

NOTICE = "the server is busy; waiting and trying again"
REFUSAL = "the server is busy: no memory for this transfer"


def skip_delays(monkeypatch):
    """Make the clock of the clients' retries advance by their delays, instead of waiting."""
    clock = SimpleNamespace(now=0.0)

    def sleep(seconds):
        clock.now += seconds

    monkeypatch.setattr(base, "Retries", lambda timeout: Retries(timeout, lambda: clock.now, sleep))


@pytest.fixture
def proxy(daemon, run, monkeypatch):
    """The server ``busy:``."""
    skip_delays(monkeypatch)
    monkeypatch.setattr("callfs.cli.files.login.read_secret", lambda _: daemon.keys["alice"])
    with BusyProxy(daemon) as proxy:
        run("login", "--name", "busy", proxy.origin)
        yield proxy


def test_the_wait_is_announced_once(run, proxy, folder, files, home):
    content = random.Random(97).randbytes(6 * 1024 * 1024)
    for name in "abc":
        (folder / name).write_bytes(content)
        proxy.on("PUT", f"{home}/{name}", refuse(retry_after="5"), times=2)
    done = run("put", *"abc", f"busy:{home}/")
    assert (done.stdout, done.stderr) == ("", f"callfs put: {NOTICE}\n")
    assert all(files.read(f"{home}/{name}") == content for name in "abc")


def test_a_connection_limit_is_announced(run, proxy, home):
    proxy.on("", "", refuse(retry_after="5"), times=4)
    assert run("ls", f"busy:{home}").stderr == f"callfs ls: {NOTICE}\n"


@pytest.mark.parametrize("command", ["put", "get"])
def test_a_refused_file_costs_one_file(run, proxy, folder, files, home, command):
    create(folder, "d/a", "d/b", "d/c")
    if command == "get":
        run("put", "d", f"{home}/")
    proxy.on(command.upper(), f"/v1/files{home}/d/a", refuse(retry_after="5"))
    arguments = ("d", f"busy:{home}/") if command == "put" else (f"busy:{home}/d", "copy")
    notice, error = run(command, "--jobs=1", *arguments, status=6).stderr.splitlines()
    assert (notice, error.endswith(f"/a: {REFUSAL}")) == (f"callfs {command}: {NOTICE}", True)
    copies = files.list(f"{home}/d") if command == "put" else (folder / "copy").iterdir()
    assert {each.name for each in copies} == {"b", "c"}


def test_a_lasting_overload_ends_the_command_and_deletes_nothing(run, proxy, folder, files, home):
    create(folder, *(f"d/{number}" for number in range(50)))
    files.write(f"{home}/extra", b"")
    refused = proxy.on("PUT", home, refuse(retry_after="5"))
    done = run("sync", "--delete", "--jobs=1", "d", f"busy:{home}", status=1)
    assert f"{REFUSAL}; any remaining entries were skipped" in done.stderr
    assert (len(set(refused)) <= 3, files.exists(f"{home}/extra")) == (True, True)
