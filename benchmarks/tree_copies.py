"""
Counts the requests with which ``callfs cp`` and fsspec copy 1,000 files to a new directory on one server.

Each version's clients use that version's server, whose access log gives the counts. Requires a Git checkout.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import Figure, Scale
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_FILES = 1000
_DIRECTORIES = 10
_FSSPEC = """
from callfs.client.fsspec_adapter import CallFSFileSystem
CallFSFileSystem().copy("default/source", "default/copy", recursive=True)
"""
_CLIENTS = {"callfs cp": ("-m", "callfs", "cp", "-r", "/source", "/copy"), "fsspec": ("-c", _FSSPEC)}


def measure(directory: Path, _scale: Scale) -> Iterator[Figure]:
    """Copy the tree once with each client of each version."""
    released = {"PYTHONPATH": str(extract_release(directory))}
    for name, arguments in _CLIENTS.items():
        requests, polls, seconds = _copy(directory / f"{name} new", arguments, {})
        old_requests, _, old_seconds = _copy(directory / f"{name} old", arguments, released)
        before = f"{PREVIOUS_RELEASE}: {old_requests} requests in {old_seconds:.1f} s"
        detail = f"and {polls} polls, in {seconds:.1f} s; {before}"
        yield Figure(f"copy of {_FILES:,} files, {name}", requests, detail, "requests")


def _copy(directory: Path, arguments: tuple[str, ...], environment: dict[str, str]) -> tuple[int, int, float]:
    """Return the number of requests apart from polls, the number of polls, and the duration in seconds."""
    with daemon(directory, None, environment) as (node, _), Client(node.origin, node.keys["bob"]) as bob:
        for number in range(_FILES):
            bob.write(f"/source/{number % _DIRECTORIES}/{number}", bytes(1024))
        login = child_environment(
            environment | {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["alice"]}
        )
        began_seconds = time.monotonic()
        subprocess.run([sys.executable, *arguments], cwd=directory, env=login, check=True)
        seconds = time.monotonic() - began_seconds
        if sum(not each.is_directory for each in bob.list("/copy", recursive=True)) != _FILES:
            raise RuntimeError("the copy is incomplete")
        node.terminate()  # this completes the log
        events = [(each["method"], each["route"]) for each in node.access_events() if each.get("user") == "alice"]
    polls = events.count(("GET", "/v1/copies"))
    results = events.count(("COPY", "/v1/copies"))  # the end of a copy is logged like a request
    return len(events) - polls - results, polls, seconds
