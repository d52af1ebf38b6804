"""
Compares the cost of every interface with that of the REST API, on each metadata store. Lower is better.

A figure is the ratio of the elapsed times. Its detail adds the CPU time of all nodes, without PostgreSQL's. The
command line's rows leave out the time of the same command for one small file, which is mostly its start, and has
rows of its own. The sizes are not ones that CallFS is tuned to.
"""

import contextlib
import shutil
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

from benchmarks.clients import UnexpectedResponse
from benchmarks.datasets import store_factory
from benchmarks.figures import FULL, Figure, Scale
from benchmarks.interfaces.base import OPERATIONS, Files, Interface, Stopwatch
from benchmarks.interfaces.programs import AsyncioClient, BlockingClient, CommandLine, Fsspec, Sftp
from benchmarks.interfaces.protocols import S3, Rest, Tus, WebDav, WebSocket
from benchmarks.raft_cluster import DEFAULT_SETTINGS, raft_cluster
from benchmarks.servers import daemon
from benchmarks.sftp_servers import Cost
from callfs.client import Client
from tests.support.daemon import Daemon, merged
from tests.support.encryption import enable
from tests.support.s3_api import KEY_SECRET, s3_settings
from tests.support.sftp import sftp_settings

_REST, _COMMAND_LINE = "REST", "command line"
_INTERFACES: dict[str, type[Interface]] = {
    _REST: Rest,
    "S3": S3,
    "WebDAV": WebDav,
    "SFTP": Sftp,
    "tus": Tus,
    "WebSocket": WebSocket,
    _COMMAND_LINE: CommandLine,
    "Client": BlockingClient,
    "AsyncClient": AsyncioClient,
    "fsspec": Fsspec,
}
_SMALL_BYTES = 37_000


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure each store without and with encryption. A quick run has one round, and fewer and smaller files."""
    count, large_bytes, rounds = (20, 43_000_000, 2) if scale is FULL else (10, 7_000_000, 1)
    one = Files.create(directory / "one", 1, _SMALL_BYTES)
    sizes = (
        Files.create(directory / "small", count, _SMALL_BYTES),
        Files.create(directory / "large", 1, large_bytes),
    )
    for store in ("sqlite", "raft", "postgres"):
        with _nodes(store, directory / store) as nodes, contextlib.ExitStack() as stack:
            stopwatch = Stopwatch([node.pid for node in nodes])
            interfaces = {
                name: stack.enter_context(kind(nodes[0], stopwatch)) for name, kind in _INTERFACES.items()
            }
            run = _Run(stack.enter_context(Client(nodes[0].origin, nodes[0].internal_secret)), interfaces)
            starts = run.start_costs(one)
            for operation, cost in starts.items():
                name = f"{store}: {operation} {_label(one)}, {_COMMAND_LINE} with its start"
                yield Figure(name, 1e3 * cost.seconds, "the other rows of the command line leave this out", "ms")
            for files in sizes:
                yield from run.figures(store, files, rounds, starts)
            enable(directory / store / "saved.keys", *nodes)
            for files in sizes:
                yield from run.figures(f"{store}, encrypted", files, rounds, starts)


@contextlib.contextmanager
def _nodes(store: str, directory: Path) -> Iterator[Sequence[Daemon]]:
    """Run a node, or three with two copies of each file. The first serves S3 and SFTP."""
    settings: dict[str, Any] = merged(DEFAULT_SETTINGS, {"auth": {"key_secret": KEY_SECRET}})
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)
        if store == "raft":
            cluster, _ = stack.enter_context(raft_cluster(directory, settings, {}, is_replicated=True))
            first = cluster.nodes[0]
            first.write_config(s3_settings(sftp_settings()))
            first.restart()
            yield cluster.nodes
        else:
            directory.mkdir()
            factory = stack.enter_context(store_factory(store, directory))
            settings = merged(s3_settings(settings), {"metadata_store": factory.new(), **sftp_settings()})
            yield [stack.enter_context(daemon(directory / "node", settings))[0]]


class _Run:
    """
    The measurements on one store.

    :param client: an administrator's client, which prepares and verifies the operations.
    """

    def __init__(self, client: Client, interfaces: dict[str, Interface]) -> None:
        self._client = client
        self._interfaces = interfaces
        self._directories = 0

    def start_costs(self, files: Files) -> dict[str, Cost]:
        """Warm up all interfaces with one small file, and return the command line's cost for each operation."""
        self._fastest(files, self._interfaces, 1)
        costs = self._fastest(files, [_COMMAND_LINE], 2)
        return {operation: cost for (_, operation), cost in costs.items()}

    def figures(self, title: str, files: Files, rounds: int, starts: dict[str, Cost]) -> Iterator[Figure]:
        """Measure and compare all operations."""
        costs = self._fastest(files, self._interfaces, rounds)
        for operation, name in product(OPERATIONS, self._interfaces):
            if (
                name == _REST
                or (name, operation) not in costs
                or (operation == "list" and len(files.contents) == 1)
            ):
                continue
            cost = costs[name, operation]
            if name == _COMMAND_LINE:
                cost = replace(cost, seconds=max(cost.seconds - starts[operation].seconds, 0))
            yield _figure(f"{title}: {operation} {_label(files)}, {name}", cost, costs[_REST, operation])

    def _fastest(self, files: Files, names: Collection[str], rounds: int) -> dict[tuple[str, str], Cost]:
        """Run and verify the operations of some interfaces. Return the lowest cost of each."""
        costs: dict[tuple[str, str], list[Cost]] = defaultdict(list)
        for _, name in product(range(rounds), names):
            interface, directory = self._interfaces[name], self._new_directory()
            for operation in filter(interface.offers, OPERATIONS):
                costs[name, operation].append(interface.run(operation, files, directory))
                self._verify(operation, files, directory)
            for each in (directory, f"{directory}-copy"):
                self._client.remove(each, recursive=True)
            self._client.purge("/bucket", recursive=True)
        return {key: min(each, key=lambda cost: cost.seconds) for key, each in costs.items()}

    def _new_directory(self) -> str:
        self._directories += 1
        directory = f"/bucket/{self._directories}"
        for each in (directory, f"{directory}-copy"):
            self._client.mkdir(each)
        return directory

    def _verify(self, operation: str, files: Files, directory: str) -> None:
        """Compare the server's digests with those of the files that it should now have."""
        if operation in ("store", "copy", "delete"):
            entries = self._client.list(f"{directory}-copy" if operation == "copy" else directory, details=True)
            if {entry.name: entry.sha256 for entry in entries} != ({} if operation == "delete" else files.digests):
                raise UnexpectedResponse(f"{operation} has left the wrong files in {directory}")


def _label(files: Files) -> str:
    size = len(next(iter(files.contents.values())))
    return f"{size // 10**6} MB" if size > 10**6 else f"{len(files.contents)} x {size // 1000} KB"


def _figure(name: str, cost: Cost, rest: Cost) -> Figure:
    detail = (
        f"{1e3 * cost.seconds:.1f} vs. {1e3 * rest.seconds:.1f} ms (REST); "
        f"server CPU {cost.cpu_seconds / rest.cpu_seconds:.2f}: "
        f"{1e3 * cost.cpu_seconds:.1f} vs. {1e3 * rest.cpu_seconds:.1f} ms"
    )
    return Figure(name, cost.seconds / rest.seconds, detail)
