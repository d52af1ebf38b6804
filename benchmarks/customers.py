"""Measures how the cost of an application's requests depends on the number of its customers. Lower is better."""

import random
import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave
from benchmarks.populate import OWNER, add_files
from benchmarks.servers import daemon
from benchmarks.wrk import LoadGenerator
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.tokens import KEY_SECRET, sign, signing_key

_TOP = "/customers"
_FEW = 1000
_QUOTA = {"bytes": 500_000_000, "files": 1000}
_SETTINGS = {"auth": {"key_secret": KEY_SECRET}, "backend": {"inline_max_size": "4KiB"}}
_REQUESTS = 40_000
"""The number of requests that are prepared for a round. They are for customers who are chosen at random."""
_SECONDS = 6
"""The length of a round, which includes a run of the job that stores the usage."""
_PAGE = 100
_PAGES_PER_ROUND = 50


class _Application:
    """A node with one directory and one file for each customer."""

    def __init__(self, node: Daemon, customers: int, has_child_quota: bool) -> None:
        self._node, self._load, self._random = node, LoadGenerator(node), random.Random(customers)
        self._directories = [f"{_TOP}/{number:06}" for number in range(customers)]
        add_files(node, ((path, ["avatar"]) for path in self._directories), lambda _: bytes(1024))
        node.start()
        self._key = signing_key(node.client(OWNER), path=_TOP)
        with Client(node.origin, node.keys["carol"]) as admin:
            if has_child_quota:
                admin.set_policy(_TOP, child_quota=_QUOTA)
            for path in () if has_child_quota else self._directories:
                admin.set_policy(path, quota=_QUOTA)
        self._cursors = [""]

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
    """Compare many customers with few, and a child quota with a quota on each directory."""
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
