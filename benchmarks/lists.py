"""
Times the lists of the CLI and the web UI with one match among many other items, beside the last release.

Each version writes its own data. Requires a Git checkout.
"""

import json
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from benchmarks.figures import FULL, Figure, Scale
from benchmarks.released import versions
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.daemon import ADMINS, Daemon
from tests.support.releases import PREVIOUS_RELEASE

_Request = tuple[str, str, bytes | dict[str, object] | None]

_THREADS = 16
_ROUNDS = 3
_PER_DIRECTORY = 500
_ITEMS_PER_USER = 20
_OTHER_UPLOADS = 500
_TRASH_KINDS = ("deleted", "replaced")


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Store links, grants, versions, deleted files, keys and uploads, and list one of each."""
    count = 50_000 if scale is FULL else 2500
    limits = {"link_generate_rate": 100_000, "link_generate_burst": 100_000}
    settings = {"backend": {"inline_max_size": "4KiB"}, "limits": limits}
    timings = []
    for name, environment in (("theirs", versions(directory)[PREVIOUS_RELEASE]), ("ours", {})):
        with daemon(directory / name, settings, environment) as (node, _):
            _populate(node, count)
            timings.append(_time_lists(node))
    theirs, ours = timings
    for name, seconds in ours.items():
        detail = f"{seconds * 1000:,.0f} vs. {theirs[name] * 1000:,.0f} ms ({PREVIOUS_RELEASE})"
        yield Figure(f"{name}, one among {count:,}", theirs[name] / seconds, detail)


def _populate(node: Daemon, count: int) -> None:
    def send(requests: Iterable[_Request], user: str = ADMINS[0]) -> None:
        with closing(node.client(user)) as http:
            for method, target, body in requests:
                answer = http.request(method, target, json.dumps(body).encode() if isinstance(body, dict) else body)
                if answer.status >= 300:
                    raise RuntimeError(f"{method} {target} failed: {answer.body!r}")

    def others(start: int) -> Iterator[_Request]:
        for number in range(start, count, _THREADS):
            yield from _items(f"/others/{number // _PER_DIRECTORY}/{number}", "bob")
            yield "PUT", f"/v1/files/d/tree/{number // _PER_DIRECTORY}/{number}", b"in a tree"

    with Client(node.origin, node.keys[ADMINS[0]]) as admin:
        admin.set_policy("/", history={"keep": 86_400, "overwrites": True})
        admin.mkdir("/others", private=True)
        admin.mkdir("/d")
        for number in range(count // _ITEMS_PER_USER):
            admin.add_user(f"user{number}")
        admin.add_to_group("team", ["user0"])
    with closing(node.client(ADMINS[0])) as http:
        for number in range(_OTHER_UPLOADS):
            headers = {"Tus-Resumable": "1.0.0", "Upload-Length": "1"}
            headers["Upload-Metadata"] = f"path {b64encode(f'/others/upload{number}'.encode()).decode()}"
            if (answer := http.request("POST", "/v1/uploads", b"", headers)).status >= 300:
                raise RuntimeError(f"creating an upload failed: {answer.body!r}")
    send([("PATCH", "/v1/grants/d", {"grants": {"user:alice": "write"}}), *_items("/d/in/one", "alice")])
    with ThreadPoolExecutor(_THREADS) as threads:
        list(threads.map(send, map(others, range(_THREADS))))
    send([("PUT", "/v1/files/d/tree/own", b"of another owner")], "alice")


def _items(top: str, grantee: str) -> Sequence[_Request]:
    """Return the requests that make a version, a link, a deleted file and a grant."""
    return (
        ("PUT", f"/v1/files{top}", b"old"),
        ("PUT", f"/v1/files{top}", b"new"),
        ("POST", "/v1/links/generate", {"path": top, "expiry_seconds": 7200}),
        ("PUT", f"/v1/files{top}.gone", b"old"),
        ("DELETE", f"/v1/files{top}.gone", None),
        ("POST", f"/v1/files{top}.shared/", b""),
        ("PATCH", f"/v1/grants{top}.shared", {"grants": {f"user:{grantee}": "read"}}),
    )


def _time_lists(node: Daemon) -> dict[str, float]:
    with (
        Client(node.origin, node.keys[ADMINS[0]]) as admin,
        Client(node.origin, node.keys["alice"]) as alice,
        closing(node.client("alice", timeout_seconds=600)) as http,
        closing(node.client(ADMINS[0], timeout_seconds=600)) as admin_http,
    ):

        def pages(target: str, field: str = "items", get: Callable[..., Any] = http.request) -> list[object]:
            page = get("GET", target).json()
            items = list(page[field])
            while "next_cursor" in page:
                page = get("GET", f"{target}{'&' if '?' in target else '?'}cursor={page['next_cursor']}").json()
                items += page[field]
            return items

        def trash(path: str) -> list[object]:
            return list(alice.history(path, recursive=True, kinds=_TRASH_KINDS))

        newest = f"?recursive=true&order=newest&kind={','.join(_TRASH_KINDS)}"
        lists: dict[str, Callable[[], object]] = {
            "links of a path": lambda: admin.links(path="/d/in"),
            "own links": alice.links,
            "access": lambda: admin.access("/d/in/one"),
            "access to the trash": lambda: admin.trash_access("/d"),
            "shared with me": lambda: pages("/v1/shared"),
            "trash of a directory": lambda: trash("/d"),
            "trash of a directory, newest first": lambda: pages(f"/v1/history/d{newest}"),
            "trash of a user": lambda: trash("/"),
            "trash of a user, newest first": lambda: pages(f"/v1/history/{newest}"),
            "versions": lambda: list(alice.history("/d/in/one")),
            "recent": lambda: pages("/v1/recent/d/in"),
            "policies": lambda: pages("/v1/policies", "policies", admin_http.request),
            "keys of a user": lambda: admin.keys("user0"),
            "sessions of a user": lambda: pages("/v1/users/user0/sessions", "sessions", admin_http.request),
            "groups": admin.groups,
            "uploads": alice.uploads,
        }
        timings = {name: _best_seconds(each) for name, each in lists.items()}
        admin.remove("/d/tree", recursive=True)
        return timings | {"trash with a tree of two owners": _best_seconds(lambda: trash("/d"))}


def _best_seconds(listing: Callable[[], object]) -> float:
    return min(_seconds(listing) for _ in range(_ROUNDS))


def _seconds(listing: Callable[[], object]) -> float:
    began_seconds = time.perf_counter()
    listing()
    return time.perf_counter() - began_seconds
