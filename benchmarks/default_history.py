"""
Measures what it costs to keep overwritten and deleted content by default, compared with the last release.

Each version runs with the configuration that its own ``callfs config init`` writes, and only other addresses.
"""

import contextlib
import itertools
import os
import shutil
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import yaml

from benchmarks.clients import request_rate, send_request, send_requests
from benchmarks.figures import MIB, Figure, Scale, compare, interleave, interleave_pair
from benchmarks.released import compare_pairs
from benchmarks.s3_api import S3Server, payload_digests
from benchmarks.servers import USER, Server, server_of
from benchmarks.wrk import cpu_seconds
from tests.support.daemon import Daemon, callfs
from tests.support.mounts import SmallDisk
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.s3_api import s3_address, s3_settings
from tests.support.waiting import eventually

_SIZES = {"1 KiB": (1024, 1000), "1 MiB": (MIB, 64)}
"""The size of the files, and how many of them are overwritten in turn."""
_ROUNDS_PER_PAIR = 3
_MIN_FREE_BYTES = 1024 * MIB
"""The default of ``server.min_free_bytes``, which the small disk has on top of its usable size."""
_CHURN_CONNECTIONS = 8
_READS = 500


class _Node(Daemon):
    """A node that has none of the settings with which the tests start theirs, except addresses and keys."""

    def __init__(self, folder: Path, environment: dict[str, str], disk: SmallDisk | None = None) -> None:
        folder.mkdir()
        done = callfs("config", "init", environment=environment, folder=folder, fresh=True)
        if done.returncode:
            raise SystemExit(done.stderr)
        generated = yaml.safe_load((folder / "config.yaml").read_text())
        wrapper = () if disk is None else disk.wrapper
        super().__init__(folder, s3_settings(), fresh=True, environment=environment, wrapper=wrapper)
        own, data = self.settings, folder if disk is None else disk.folder
        self.settings = generated
        self.write_config(
            {
                "server": {"listen_addr": own["server"]["listen_addr"], "external_url": self.origin},
                "backend": {"localfs_root_path": str(data / "root")},
                "metadata_store": {"sqlite_path": str(data / "callfs.sqlite3")},
                **{section: own[section] for section in ("auth", "metrics", "s3")},
            }
        )

    def overrides(self) -> dict[str, str]:
        """See :class:`Daemon`."""
        return {}

    @property
    def s3(self) -> S3Server:
        """The S3 API."""
        return S3Server(s3_address(self)[1], self.keys[USER])


@contextlib.contextmanager
def _running(folder: Path, environment: dict[str, str], disk: SmallDisk | None = None) -> Iterator[_Node]:
    with contextlib.closing(_Node(folder, environment, disk)) as node:
        node.start()
        send_request(node.s3, "PUT", "/bucket")
        yield node
    shutil.rmtree(folder)


def _versions(released: Path, number: int) -> list[tuple[str, dict[str, str]]]:
    """Return the name and the environment of each version. Neither always goes first."""
    return [("new", {}), ("old", {"PYTHONPATH": str(released)})][:: -1 if number % 2 else 1]


def _puts(server: Server, targets: Sequence[str], content: bytes) -> Iterator[bytes]:
    headers = f"Content-Length: {len(content)}\r\n"
    if isinstance(server, S3Server):
        headers += payload_digests([content])
    heads = [server.head("PUT", each, headers) for each in targets]
    return (head + content for head in heads)


def _wait_until_idle(node: Daemon) -> None:
    """Wait for the work that a load has left, such as deleting blobs, so that the other node is not slowed."""

    def is_idle() -> bool:
        before = cpu_seconds(node.pid)
        time.sleep(0.5)
        return cpu_seconds(node.pid) - before < 0.05

    eventually(is_idle, within_seconds=600, what="an idle daemon")


def _overwrite_rate(node: Daemon, requests: Sequence[bytes], server: Server, seconds: float) -> float:
    rate = request_rate(server, itertools.cycle(requests), seconds)
    _wait_until_idle(node)
    return rate


def measure_overwrites(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the rates of overwrites over 32 connections. The target is at least 0.85."""
    released = extract_release(directory)
    for (size_name, (size, files)), api in itertools.product(_SIZES.items(), ("REST", "S3")):
        pairs, content = [], os.urandom(size)
        for number in range(scale.rounds):
            with contextlib.ExitStack() as stack:
                measures: dict[str, Callable[[], float]] = {}
                for version, environment in _versions(released, number):
                    node = stack.enter_context(_running(directory / version, environment))
                    server, prefix = (node.s3, "") if api == "S3" else (server_of(node), "/v1/files")
                    requests = list(_puts(server, [f"{prefix}/bucket/{each}" for each in range(files)], content))
                    send_requests(server, iter(requests))
                    measures[version] = partial(_overwrite_rate, node, requests, server, scale.seconds)
                    measures[version]()  # the first load starts the workers
                pairs.append(interleave(_ROUNDS_PER_PAIR, measures))
        yield compare_pairs(f"{api} overwrites of {size_name}", pairs, "per second")


def _churn_rate(directory: Path, environment: dict[str, str], disk_bytes: int) -> float:
    """Return the MiB per second that a program writes. Each connection deletes its oldest file after an upload."""
    content, files = os.urandom(MIB), 10 * disk_bytes // MIB // _CHURN_CONNECTIONS
    live = max(1, disk_bytes // 10 // MIB // _CHURN_CONNECTIONS)

    def requests(server: Server, connection: int) -> Iterator[bytes]:
        targets = [f"/bucket/{connection}/{number}" for number in range(files)]
        deletions = [server.head("DELETE", each) for each in targets[:-live]]
        puts = _puts(server, targets, content)  # it signs them now, before the timing
        pairs = zip(itertools.islice(puts, live, None), deletions, strict=True)
        return itertools.chain(_puts(server, targets[:live], content), itertools.chain.from_iterable(pairs))

    (directory / "disk").mkdir(exist_ok=True)
    with (
        contextlib.closing(SmallDisk(directory / "disk", _MIN_FREE_BYTES + disk_bytes)) as disk,
        _running(directory / "node", environment, disk) as node,
        ThreadPoolExecutor(_CHURN_CONNECTIONS) as threads,
    ):
        programs = [requests(node.s3, number) for number in range(_CHURN_CONNECTIONS)]
        started = time.perf_counter()
        list(threads.map(partial(send_requests, node.s3), programs))
        return files * _CHURN_CONNECTIONS / (time.perf_counter() - started)


def measure_churn(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Compare an S3 program that writes and deletes ten times the size of a tmpfs, with a tenth of it live.

    The target is at least 0.8. A refused request fails the benchmark. Requires root or user namespaces.
    """
    released, disk_bytes = extract_release(directory), scale.large_bytes // 2
    rates: dict[str, list[float]] = {"new": [], "old": []}
    for number in range(scale.rounds):
        for version, environment in _versions(released, number):
            rates[version].append(_churn_rate(directory, environment, disk_bytes))
    name = f"S3 churn of 10 times {disk_bytes // MIB} MiB, without a refusal"
    yield compare(name, (rates["new"], rates["old"]), "MiB/s", PREVIOUS_RELEASE)


def _milliseconds(server: Server, target: str) -> float:
    """Return the median time of a request on a connection that is reused."""
    request, times = server.head("GET", target), []

    def requests() -> Iterator[bytes]:
        for _ in range(_READS):
            started = time.perf_counter()
            yield request
            times.append(time.perf_counter() - started)

    send_requests(server, requests())
    return 1000 * statistics.median(times)


def measure_many_versions(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Compare reads after very many overwrites of one small file with those before. The target is at most 1.2.

    A second node stands for the time before, so that the rounds can alternate. A third runs the last release.
    """
    count, released = scale.directory_entries, {"PYTHONPATH": str(extract_release(directory))}
    with contextlib.ExitStack() as stack:
        nodes = {}
        for name, environment, overwrites in (("after", {}, count), ("before", {}, 0), ("old", released, count)):
            node = nodes[name] = stack.enter_context(_running(directory / name, environment))
            server = server_of(node)
            puts = list(_puts(server, [f"/v1/files/bucket/{number}" for number in range(20)], bytes(1024)))
            send_requests(server, itertools.chain(puts, itertools.repeat(puts[0], overwrites)))
        for node in nodes.values():
            _wait_until_idle(node)
        reads: dict[str, Callable[[_Node], float]] = {
            "GET": lambda node: _milliseconds(server_of(node), "/v1/files/bucket/0"),
            "listing": lambda node: _milliseconds(server_of(node), "/v1/directories/bucket"),
            "S3 GET": lambda node: _milliseconds(node.s3, "/bucket/0"),
            "S3 listing": lambda node: _milliseconds(node.s3, "/bucket?list-type=2"),
        }
        for (name, read), (other, baseline) in itertools.product(
            reads.items(), (("before", "before them"), ("old", PREVIOUS_RELEASE))
        ):
            times = interleave_pair(scale.load_rounds, partial(read, nodes["after"]), partial(read, nodes[other]))
            yield compare(f"{name} after {count:,} overwrites, vs. {baseline}", times, "ms", baseline)
