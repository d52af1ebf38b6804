"""
Times the lists of the CLI and the web UI with one match among many other items, beside the last release.

The release writes the data, and this version then opens it. Requires a Git checkout.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from benchmarks.figures import FULL, Figure, Scale
from benchmarks.released import versions
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.daemon import ADMINS, Daemon
from tests.support.releases import PREVIOUS_RELEASE

_THREADS = 16
_ROUNDS = 3
_PER_DIRECTORY = 500
_TRASH_KINDS = ("deleted", "replaced")


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Store links, grants, versions and deleted files, and list one of each."""
    count = 50_000 if scale is FULL else 2000
    limits = {"link_generate_rate": 100_000, "link_generate_burst": 100_000}
    settings = {"backend": {"inline_max_size": "4KiB"}, "limits": limits}
    with daemon(directory / "node", settings, versions(directory)[PREVIOUS_RELEASE]) as (node, _):
        _populate(node, count)
        theirs = _time_lists(node)
        node.environment = {}
        node.restart()
        ours = _time_lists(node)
    for name, seconds in ours.items():
        detail = f"{seconds * 1000:,.0f} vs. {theirs[name] * 1000:,.0f} ms ({PREVIOUS_RELEASE})"
        yield Figure(f"{name}, one among {count:,}", theirs[name] / seconds, detail)


def _populate(node: Daemon, count: int) -> None:
    def add(tops: list[str], grantee: str = "bob") -> None:
        with closing(node.client(ADMINS[0])) as http:
            for top in tops:
                for method, target, body in (
                    ("PUT", f"/v1/files{top}", b"old"),
                    ("PUT", f"/v1/files{top}", b"new"),
                    ("POST", "/v1/links/generate", {"path": top, "expiry_seconds": 7200 + (top == "/d/one")}),
                    ("PUT", f"/v1/files{top}.gone", b"old"),
                    ("DELETE", f"/v1/files{top}.gone", None),
                    ("POST", f"/v1/files{top}.shared/", b""),
                    ("PATCH", f"/v1/grants{top}.shared", {"grants": {f"user:{grantee}": "read"}}),
                ):
                    answer = http.request(
                        method, target, json.dumps(body).encode() if isinstance(body, dict) else body
                    )
                    if answer.status >= 300:
                        raise RuntimeError(f"{method} {target} failed: {answer.body!r}")

    with Client(node.origin, node.keys[ADMINS[0]]) as admin:
        admin.set_policy("/", history={"keep": 86_400, "overwrites": True})
        admin.mkdir("/others", private=True)
        admin.mkdir("/d")
    with closing(node.client(ADMINS[0])) as http:
        http.request("PATCH", "/v1/grants/d", b'{"grants": {"user:alice": "write"}}')
    add(["/d/one"], "alice")
    others = [f"/others/{number // _PER_DIRECTORY}/{number}" for number in range(count)]
    with ThreadPoolExecutor(_THREADS) as threads:
        list(threads.map(add, (others[start::_THREADS] for start in range(_THREADS))))


def _time_lists(node: Daemon) -> dict[str, float]:
    with (
        Client(node.origin, node.keys[ADMINS[0]]) as admin,
        Client(node.origin, node.keys["alice"]) as alice,
        closing(node.client("alice", timeout_seconds=600)) as http,
    ):

        def newest() -> list[object]:
            target = f"/v1/history/?recursive=true&order=newest&kind={','.join(_TRASH_KINDS)}"
            page = http.request("GET", target).json()
            items = list(page["items"])
            while "next_cursor" in page:
                page = http.request("GET", f"{target}&cursor={page['next_cursor']}").json()
                items += page["items"]
            return items

        lists: dict[str, Callable[[], object]] = {
            "links of a path": lambda: admin.links(path="/d"),
            "own links": alice.links,
            "access": lambda: admin.access("/d/one"),
            "access to the trash": lambda: admin.trash_access("/d"),
            "shared with me": lambda: http.request("GET", "/v1/shared").json()["items"],
            "trash of a directory": lambda: list(alice.history("/d", recursive=True, kinds=_TRASH_KINDS)),
            "trash of a user": lambda: list(alice.history("/", recursive=True, kinds=_TRASH_KINDS)),
            "trash of a user, newest first": newest,
            "versions": lambda: list(alice.history("/d/one")),
            "recent": lambda: http.request("GET", "/v1/recent/").json()["items"],
            "uploads": alice.uploads,
        }
        return {name: min(_seconds(each) for _ in range(_ROUNDS)) for name, each in lists.items()}


def _seconds(listing: Callable[[], object]) -> float:
    began_seconds = time.perf_counter()
    listing()
    return time.perf_counter() - began_seconds
