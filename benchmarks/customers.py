"""Measures how the cost of an application's requests depends on the number of its customers. Lower is better."""

import json
import random
import secrets
import sqlite3
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from benchmarks.clients import send_requests
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave
from benchmarks.populate import OWNER, add_files
from benchmarks.servers import daemon, server_of
from benchmarks.wrk import LoadGenerator, cpu_seconds
from callfs.client import Client
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.thumbnails.types import Order, Thumbnail, Variant, encode
from callfs.runtime import requesters
from tests.support import http, tus
from tests.support.daemon import Daemon
from tests.support.images import plain
from tests.support.tokens import KEY_SECRET, sign, signing_key
from tests.support.waiting import eventually

_TOP = "/customers"
_FEW = 1000
_QUOTA = {"bytes": 500_000_000, "files": 1000}
_TOTAL_QUOTA = {"bytes": 10**15}
_SETTINGS = {
    "auth": {"key_secret": KEY_SECRET},
    "backend": {"inline_max_size": "4KiB"},
    "limits": {"link_generate_rate": 100_000, "link_generate_burst": 100_000},
}
_REQUESTS = 40_000
"""The number of requests that are prepared for a round. They are for customers who are chosen at random."""
_SECONDS = 6
"""The length of a round, which includes a run of the job that stores the usage."""
_PAGE = 100
_PAGES_PER_ROUND = 50
_NEW_CUSTOMERS = 10
"""The number of customers who go through the application guide in a round."""
_PICTURE = plain((16, 16), kind="PNG").ljust(1024, b"\0")
_HISTORY = {"keep": 7 * 86_400, "overwrites": True}
_CONNECTIONS = 16


def _send_all[T](node: Daemon, subjects: Sequence[T], requests: Callable[[T], Iterable[bytes]]) -> None:
    """Send the requests for each subject, and wait until the node has done the work that they leave."""

    def send(first: int) -> None:
        send_requests(server_of(node), (each for one in subjects[first::_CONNECTIONS] for each in requests(one)))

    def is_idle() -> bool:
        before = cpu_seconds(node.pid)
        time.sleep(0.5)
        return cpu_seconds(node.pid) - before < 0.05

    with ThreadPoolExecutor(_CONNECTIONS) as threads:
        list(threads.map(send, range(_CONNECTIONS)))
    eventually(is_idle, within_seconds=600, what="an idle daemon")


def _add_thumbnails(node: Daemon) -> None:
    """Give each photo a thumbnail in the cache of a stopped node. Rendering them would take an hour."""
    value = encode(Thumbnail("image/jpeg", plain((16, 16))))
    with closing(sqlite3.connect(node.database)) as store, closing(Cache(node.root, GIB, lambda _: 0)) as cache:
        for inode_id, content_id in store.execute("SELECT id, content_id FROM inodes WHERE name = 'photo'"):
            order = Order(inode_id.hex(), content_id.hex(), Variant(160), requesters.Client("user", OWNER, ""))
            if not cache.put(order.key, value, f"{order.inode_id} {order.content_id}".encode()):
                raise RuntimeError("the thumbnail cache has refused an entry")


def _request(method: str, target: str, bearer: str, body: bytes = b"", headers: str = "") -> bytes:
    fields = f"Host: localhost\r\nAuthorization: Bearer {bearer}\r\nContent-Length: {len(body)}\r\n{headers}"
    return f"{method} {target} HTTP/1.1\r\n{fields}\r\n".encode() + body


class _Application:
    """A node whose customers each have two pictures, an earlier version, a thumbnail, a link and an upload."""

    def __init__(self, node: Daemon, customers: int, has_child_quota: bool) -> None:
        began = time.perf_counter()
        self._node, self._load, self._random = node, LoadGenerator(node), random.Random(customers)
        self._directories = [f"{_TOP}/{number:06}" for number in range(customers)]
        add_files(node, ((path, ["avatar", "photo"]) for path in self._directories), lambda _: _PICTURE)
        _add_thumbnails(node)
        node.start()
        self._key = signing_key(node.client(OWNER), path=_TOP)
        with Client(node.origin, node.keys["carol"]) as admin:
            admin.set_policy(_TOP, history=_HISTORY, quota=_TOTAL_QUOTA)
            if has_child_quota:
                admin.set_policy(_TOP, child_quota=_QUOTA)
            for path in () if has_child_quota else self._directories:
                admin.set_policy(path, quota=_QUOTA)
            self._manage_key = admin.create_key(user=OWNER, level="manage", path=_TOP).key
        self._cursors = [""]
        _send_all(node, self._directories, self._activity_of)
        if has_child_quota:
            self.follow_guide()  # starts a decoder, and ends the backlog that the node would clear within a minute
        print(f"  {customers:,} customers were set up in {time.perf_counter() - began:.0f} s", file=sys.stderr)

    def _activity_of(self, directory: str) -> Iterator[bytes]:
        key, avatar, film = self._node.keys[OWNER], f"{directory}/avatar", f"{directory}/film"
        yield _request("PUT", f"/v1/files{avatar}", key, _PICTURE[:-1] + b"\1")
        link = json.dumps({"path": avatar, "expiry_seconds": 86_400}).encode()
        yield _request("POST", "/v1/links/generate", key, link)
        plan = f"Upload-Length: 1000\r\nUpload-Metadata: path {b64encode(film.encode()).decode()}\r\n"
        token = sign(self._key, film, sub=directory)
        yield _request("POST", tus.UPLOADS, token, headers=f"Tus-Resumable: 1.0.0\r\n{plan}")

    def follow_guide(self) -> dict[str, float]:
        """Take new customers through the application guide. Return the server's microseconds for each operation."""
        self._warm()
        node, costs = self._node, {}
        homes = [
            f"{each}-{secrets.token_hex(4)}" for each in self._random.sample(self._directories, _NEW_CUSTOMERS)
        ]
        with ExitStack() as stack:
            files = stack.enter_context(Client(node.origin, self._key))
            accounts = stack.enter_context(Client(node.origin, self._manage_key))
            browsers = {}
            for home in homes:
                token = sign(self._key, home + "/", max_size=10_000, sub=home)
                browsers[home] = stack.enter_context(closing(http.Client(node.address, token)))
            cursor, uploads = files.changes(_TOP).cursor, dict[str, str]()

            def expect(status: int, answer: http.Answer) -> None:
                if answer.status != status:
                    raise RuntimeError(f"unexpected response: {answer}")

            def begin_upload(home: str, name: str) -> None:
                uploads[home] = tus.begun(browsers[home], len(_PICTURE), path=f"{home}/{name}")

            def get(home: str, query: str = "") -> None:
                expect(200, browsers[home].get(f"{home}/photo", query))

            operations: dict[str, Callable[[str], object]] = {
                "Sign up": lambda home: accounts.mkdir(f"{home}/attachments"),
                "Set a quota": lambda home: accounts.set_policy(home, quota={"bytes": 5_000_000_000}),
                "Begin an upload": partial(begin_upload, name="photo"),
                "Resume an upload": lambda home: expect(200, tus.look(browsers[home], uploads[home])),
                "Finish an upload": lambda home: expect(204, tus.add(browsers[home], uploads[home], 0, _PICTURE)),
                "Begin another upload": partial(begin_upload, name="film"),
                "End an upload": lambda home: expect(
                    204, browsers[home].request("DELETE", uploads[home], None, tus.VERSION)
                ),
                "PUT an attachment": lambda home: expect(
                    201, browsers[home].put(f"{home}/attachments/1", _PICTURE)
                ),
                "Name an attachment": lambda home: files.change(f"{home}/attachments/1", metadata={"name": "a"}),
                "Read the changes": lambda _: files.changes(_TOP, cursor),
                "List a directory": lambda home: list(files.list(home, details=True)),
                "Read the usage": lambda home: files.usage(home, history=False),
                "Read the attributes": lambda home: files.stat(f"{home}/photo"),
                "Render a thumbnail": partial(get, query="thumbnail=320&fit=square&format=webp"),
                "Show it again": partial(get, query="thumbnail=320&fit=square&format=webp"),
                "Download a file": get,
                "Delete a file": lambda home: files.remove(f"{home}/attachments/1"),
                "Erase a customer": accounts.erase,
            }
            for name, operation in operations.items():
                before = cpu_seconds(node.pid)
                for home in homes:
                    operation(home)
                costs[name] = 1e6 * (cpu_seconds(node.pid) - before) / len(homes)
        return costs

    def _warm(self) -> None:
        """Read the database, which some kernels evict from the page cache while the other nodes are measured."""
        with self._node.database.open("rb") as file:
            while file.read(1 << 20):
                pass

    def _chosen(self, are_few_active: bool) -> list[str]:
        """Choose among all customers, or among a thousand who are spread evenly over them."""
        self._warm()
        step = len(self._directories) // _FEW if are_few_active else 1
        return self._random.choices(self._directories[::step], k=_REQUESTS)

    def put(self, are_few_active: bool = False) -> float:
        """Return the server's microseconds for a new file of 1 KiB, which has its own token."""
        files = [(each, f"{each}/{secrets.token_hex(6)}") for each in self._chosen(are_few_active)]
        requests = [(f"/v1/files{path}", sign(self._key, path, max_size=1024, sub=sub)) for sub, path in files]
        return self._load.put_each(requests, _SECONDS).server_microseconds

    def get(self, are_few_active: bool = False) -> float:
        """Return the server's microseconds for a download of 1 KiB with the token of its directory."""
        chosen = self._chosen(are_few_active)
        tokens = {each: sign(self._key, each + "/", ["read"], max_size=None, sub=each) for each in set(chosen)}
        requests = [(f"/v1/files{each}/avatar", tokens[each]) for each in chosen]
        return self._load.get_each(requests, _SECONDS).server_microseconds

    def page(self) -> float:
        """Return the milliseconds for a page of usage that is chosen at random."""
        self._warm()
        client = self._node.client(OWNER)

        def read(cursor: str) -> str | None:
            page = client.request("GET", f"/v1/child-usage{_TOP}?limit={_PAGE}{cursor}").json()
            if len(page["children"]) != _PAGE or not all(each["files"] for each in page["children"]):
                raise RuntimeError(f"unexpected page: {page}")
            return f"&cursor={page['next_cursor']}" if "next_cursor" in page else None

        while len(self._cursors) < len(self._directories) // _PAGE:
            self._cursors.append(read(self._cursors[-1]) or "")
        began = time.perf_counter()
        for cursor in self._random.choices(self._cursors, k=_PAGES_PER_ROUND):
            read(cursor)
        return (time.perf_counter() - began) * 1000 / _PAGES_PER_ROUND


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare many customers with few, for a target of 1.3, and a child quota with a quota on each directory."""
    count = scale.directory_entries
    with ExitStack() as stack:

        def application(name: str, customers: int, has_child_quota: bool) -> _Application:
            node, _ = stack.enter_context(daemon(directory / name, _SETTINGS))
            return _Application(node, customers, has_child_quota)

        many, few, own = (
            application("many", count, True),
            application("few", _FEW, True),
            application("own", _FEW, False),
        )
        sizes = f"{count:,} customers vs. {_FEW:,}"
        pages = interleave(scale.load_rounds, {"many": many.page, "few": few.page})
        yield compare(f"Page of {_PAGE} usages, {sizes}", (pages["many"], pages["few"]), "ms", "fewer")
        guides = interleave(scale.load_rounds, {"many": many.follow_guide, "few": few.follow_guide})
        for operation in guides["few"][0]:
            ours, theirs = ([each[operation] for each in guides[name]] for name in ("many", "few"))
            yield compare(f"{operation}: CPU, {sizes}", (ours, theirs), "µs", "fewer")
        for method, request in (("GET", _Application.get), ("PUT", _Application.put)):
            loads = {
                "all active": partial(request, many),
                f"{_FEW:,} active": partial(request, many, True),
                "few": partial(request, few),
            }
            if method == "PUT":
                loads["own"] = partial(request, own)
            costs = interleave(scale.rounds, loads)
            baseline, with_own = costs.pop("few"), costs.pop("own", None)
            for name, each in costs.items():
                yield compare(f"CPU per 1 KiB {method}, {sizes}, {name}", (each, baseline), "µs", "fewer")
            if with_own is not None:
                yield compare(
                    f"CPU per 1 KiB {method} under a child quota", (baseline, with_own), "µs", "own quotas"
                )


def measure_erase_memory(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Erase files that have one earlier version each, on a node with a budget of 256 MiB. That is the target."""
    folders = [f"{_TOP}/eve/{number}" for number in range(2 * scale.directory_entries // _FEW)]
    names = [f"IMG_{number:04}.jpg" for number in range(_FEW)]
    with daemon(directory / "node", _SETTINGS | {"limits": {"memory": "256MiB"}}) as (node, _):
        add_files(node, ((each, names) for each in folders), lambda _: b"old")
        node.start()
        with Client(node.origin, node.keys["carol"]) as admin:
            admin.set_policy(_TOP, history=_HISTORY)
            targets = [f"/v1/files{folder}/{name}" for folder in folders for name in names]
            _send_all(node, targets, lambda target: [_request("PUT", target, node.keys[OWNER], b"new")])
            node.forget_peak()
            before, began = node.resident_bytes(), time.perf_counter()
            count = admin.erase(f"{_TOP}/eve").history_items
        detail = f"{before / MIB:.0f} MiB before; took {time.perf_counter() - began:.0f} s"
        yield Figure(
            f"Peak memory while erasing {count:,} versions", node.resident_bytes(peak=True) / MIB, detail, "MiB"
        )
