"""
Measures a node under paused and departing viewers, beside the last release.

Each node has TLS, a cgroup of 512 MiB and default settings, apart from a long ``server.write_timeout``. The clients
are customers with tokens. Requires a Git checkout, an idle machine, and the right to create cgroups.
"""

import contextlib
import os
import random
import resource
import shutil
import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import FULL, GIB, MIB, Figure, Scale
from benchmarks.released import compare_pairs, versions
from benchmarks.servers import USER
from benchmarks.small_machines import Peak
from benchmarks.subjects import CALLFS, MINIO_KEY, NEW_CONFIGURATION, Subject, public_minio
from benchmarks.tls import curl
from benchmarks.wrk import cpu_seconds, get_cost
from tests.support.cgroups import MemoryCgroup, memory_cgroup
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import Daemon, merged
from tests.support.http import Client, Wire, file_target
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.tokens import KEY_SECRET, sign, signing_key

_LIMIT_BYTES = 512 * MIB
_SETTINGS = merged(NEW_CONFIGURATION, {"server": {"write_timeout": "30m"}, "auth": {"key_secret": KEY_SECRET}})

_VIDEO_BYTES = 8 * MIB
"""Twice as much as the kernel can buffer for a connection, so that the server cannot finish a paused download."""
_FILM_BYTES = 64 * MIB
_WATCHED_BYTES = 256 * 1024
_RECEIVE_BUFFER_BYTES = 128 * 1024
_ARRIVING = 32
"""The number of viewers that are waiting for their first bytes at any time."""
_FINISHING = 8
_PATIENCE_SECONDS = 8.0
"""A request that takes longer counts as blocked. The last release would let it wait indefinitely."""
_FINISH_TIMEOUT_SECONDS = 60.0
_LEAVERS = 70
_LEAVER_PAUSE_SECONDS = 1.0
_SMALL_FILES = [f"small/{number}" for number in range(200)]
_ROUNDS_PER_PAIR = 3

_CUT = (OSError, EOFError)
Environment = Mapping[str, str]


@dataclass(frozen=True)
class _Site:
    """
    The nodes of one version.

    :param node: the node that the customers use.
    :param holder: the node that stores the files. It can be the same.
    :param groups: the cgroups of all nodes.
    """

    node: Daemon
    holder: Daemon
    groups: list[MemoryCgroup]

    def store(self, path: str, content: bytes) -> None:
        with contextlib.closing(self.holder.client()) as owner:
            owner.stored(path, content)

    def customer(self, name: str) -> Client:
        """Return a client with a token for ``/app``."""
        with contextlib.closing(self.node.client()) as owner:
            token = sign(signing_key(owner, path="/app"), "/app/", sub=name, max_size=MIB)
        return Client(self.node.address, token, tls=self.node.trust(), timeout_seconds=_PATIENCE_SECONDS)

    def kills(self) -> int:
        return sum(group.kills() for group in self.groups)


class _SecureCluster(Cluster):
    def _daemon(self, number: int, folder: Path, settings: Mapping[str, Any]) -> Daemon:
        return Daemon(folder, settings, host=f"127.0.0.{number}", secure=True)


def _start(node: Daemon, environment: Environment, stack: contextlib.ExitStack) -> MemoryCgroup:
    """Start a node in a cgroup of its own."""
    group = stack.enter_context(memory_cgroup(_LIMIT_BYTES))
    node.fresh, node.wrapper, node.environment = True, group.wrapper, dict(environment)
    stack.callback(node.close)
    node.start()
    return group


@contextlib.contextmanager
def _new_directory(directory: Path) -> Iterator[Path]:
    directory.mkdir()
    yield directory
    shutil.rmtree(directory)


@contextlib.contextmanager
def _local(directory: Path, environment: Environment, settings: Mapping[str, Any] = _SETTINGS) -> Iterator[_Site]:
    with _new_directory(directory), contextlib.ExitStack() as stack:
        node = Daemon(directory, settings, secure=True)
        yield _Site(node, node, [_start(node, environment, stack)])


@contextlib.contextmanager
def _other_node(directory: Path, environment: Environment) -> Iterator[_Site]:
    with _new_directory(directory), contextlib.ExitStack() as stack:
        server = stack.enter_context(contextlib.closing(metadata_server("redis")))
        server.start()
        node, holder = nodes = _SecureCluster(directory, server, _SETTINGS, nodes=2).nodes
        peers = directory / "peers.pem"
        peers.write_text("".join(each.cert_path.read_text() for each in nodes))
        for each in nodes:
            each.write_config({"backend": {"internal_proxy_ca_file": str(peers)}})
        groups = [_start(each, environment, stack) for each in nodes]
        node.keep_single_copies()
        yield _Site(node, holder, groups)


@contextlib.contextmanager
def _bucket(directory: Path, environment: Environment) -> Iterator[_Site]:
    with _new_directory(directory), public_minio(directory / "minio") as bucket:
        backend = {
            "default_backend": "s3",
            "s3_bucket_name": "bucket",
            "s3_endpoint": f"http://127.0.0.1:{bucket.port}",
            "s3_access_key": USER,
            "s3_secret_key": MINIO_KEY,
        }
        with _local(directory / "node", environment, merged(_SETTINGS, {"backend": backend})) as site:
            yield site


_SOURCES = {"local file": _local, "other node": _other_node, "bucket": _bucket}


class _Viewers:
    """
    Downloads of one file that read its beginning and then pause, until they are finished or closed.

    :ivar paused: the connections that have got the beginning.
    """

    def __init__(self, customer: Client, path: str, content: bytes) -> None:
        self.paused: list[Wire] = []
        self._blocked: list[Wire] = []
        self._customer, self._path, self._content = customer, path, content
        self._is_full = threading.Event()

    def arrive(self, count: int) -> None:
        """Start downloads, but no more once one is refused or blocked."""
        with ThreadPoolExecutor(_ARRIVING) as threads:
            list(threads.map(self._begin, range(count)))

    def _begin(self, _number: int) -> None:
        if self._is_full.is_set():
            return
        try:
            wire = self._customer.connect(receive_buffer_bytes=_RECEIVE_BUFFER_BYTES)
        except OSError:
            self._is_full.set()
            return
        with contextlib.suppress(*_CUT):
            wire.send_request("GET", file_target(self._path), self._customer.authorization())
            if wire.read_head().status == 200 and self._has_bytes(wire, 0, _WATCHED_BYTES):
                self.paused.append(wire)
                return
        self._blocked.append(wire)
        self._is_full.set()

    def finish(self) -> int:
        """Read the rest of the paused downloads, and return how many have had the right bytes."""
        for wire in self._blocked:
            wire.close()
        with ThreadPoolExecutor(_FINISHING) as threads:
            return sum(threads.map(self._finish, self.paused))

    def _finish(self, wire: Wire) -> bool:
        with wire, contextlib.suppress(*_CUT):
            wire.socket.settimeout(_FINISH_TIMEOUT_SECONDS)
            return self._has_bytes(wire, _WATCHED_BYTES, len(self._content))
        return False

    def _has_bytes(self, wire: Wire, position: int, end: int) -> bool:
        while position < end:
            piece = wire.read_some(min(end - position, MIB))
            if not piece or not self._content.startswith(piece, position):
                return False
            position += len(piece)
        return True

    def close(self) -> None:
        for wire in (*self.paused, *self._blocked):
            wire.close()


def measure_paused(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Count the paused downloads that a node holds, and time another customer's requests meanwhile."""
    count = 1000 if scale is FULL else 300
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    environments = versions(directory)
    for source, start in _SOURCES.items():
        held = {}
        for version, environment in environments.items():
            with start(directory / "site", environment) as site:
                figures = _hold_paused(site, f"{source}, {version}", count, scale.load_rounds)
            held[version] = figures[0].value
            yield from figures
        detail = f"{held[CALLFS]:.0f} vs. {held[PREVIOUS_RELEASE]:.0f}, of {count}"
        ratio = held[CALLFS] / max(1, held[PREVIOUS_RELEASE])
        yield Figure(f"paused downloads, {source}, vs. {PREVIOUS_RELEASE}", ratio, detail)


def _hold_paused(site: _Site, title: str, count: int, rounds: int) -> list[Figure]:
    """Return the number of downloads that have paused and finished, and the slowdowns of another customer."""
    video, photo = random.Random(0).randbytes(_VIDEO_BYTES), random.Random(1).randbytes(MIB)
    site.store("/app/video", video)
    site.store("/app/photo", photo)
    other = site.customer("other")
    requests = {
        "GET": partial(_median_seconds, other, "GET", "/app/photo", None, rounds),
        "PUT": partial(_median_seconds, other, "PUT", "/app/upload", photo, rounds),
    }
    for request in requests.values():
        request()  # warms up the node
    idle = {method: request() for method, request in requests.items()}
    with contextlib.closing(_Viewers(site.customer("viewer"), "/app/video", video)) as viewers:
        started = time.perf_counter()
        # Sampling is expensive with so many sockets, so it pauses while requests are timed.
        with _peaks(site) as pausing:
            viewers.arrive(count)
        arrival_seconds = time.perf_counter() - started
        busy = {method: request() for method, request in requests.items()}
        started = time.perf_counter()
        with _peaks(site) as finishing:
            finished = viewers.finish()
    peaks = " and ".join(f"{max(one.value, two.value):.0f}" for one, two in zip(pausing, finishing, strict=True))
    detail = (
        f"{len(viewers.paused)} of {count} paused in {arrival_seconds:.0f} s; {finished} finished with the right "
        f"bytes in {time.perf_counter() - started:.0f} s; peak with sockets {peaks} MiB; {site.kills()} killed"
    )
    figures = [Figure(f"paused downloads, {title}", finished, detail, unit="held")]
    for method, seconds in busy.items():
        taken = (
            f"{1e3 * seconds:.1f} ms" if seconds < _PATIENCE_SECONDS else f"blocked for at least {seconds:.0f} s"
        )
        detail = f"{taken} vs. {1e3 * idle[method]:.1f} ms on the idle node"
        figures.append(Figure(f"another customer's {method} of 1 MiB, {title}", seconds / idle[method], detail))
    return figures


@contextlib.contextmanager
def _peaks(site: _Site) -> Iterator[list[Peak]]:
    """Sample the memory of the customers' node, and of the holder if that is another."""
    with contextlib.ExitStack() as stack:
        nodes = dict.fromkeys((site.node, site.holder))
        yield [stack.enter_context(Peak(node.pid, has_sockets=True)) for node in nodes]


def _median_seconds(client: Client, method: str, path: str, body: bytes | None, rounds: int) -> float:
    """Return the duration of a request on a new connection, or ``_PATIENCE_SECONDS`` if one is not served."""
    durations = []
    for _ in range(rounds):
        started = time.perf_counter()
        try:
            with contextlib.closing(client):
                status = client.request(method, file_target(path), body).status
        except _CUT:
            return _PATIENCE_SECONDS
        if status == 503:
            return _PATIENCE_SECONDS
        if status >= 300:
            raise UnexpectedResponse(f"{method} {path}: {status}")
        durations.append(time.perf_counter() - started)
    return statistics.median(durations)


def measure_leavers(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the peak memory of the last round of viewers who leave early with that of the second."""
    film = random.Random(0).randbytes(_FILM_BYTES)
    for version, environment in versions(directory).items():
        with _other_node(directory / "site", environment) as site:
            site.store("/app/film", film)
            customer, peaks, served = site.customer("viewer"), [], 0
            while len(peaks) < (10 if scale is FULL else 4) and site.node.running:
                with Peak(site.node.pid) as peak, contextlib.closing(_Viewers(customer, "/app/film", film)) as each:
                    each.arrive(_LEAVERS)
                    time.sleep(_LEAVER_PAUSE_SECONDS)
                peaks.append(peak.value)
                served += len(each.paused)
            listed = " ".join(f"{peak:.0f}" for peak in peaks)
            detail = f"peaks of {listed} MiB; {served} of {len(peaks) * _LEAVERS} served; {site.kills()} killed"
        title = f"memory, {_LEAVERS} viewers leave early, last vs. second round, {version}"
        yield Figure(title, peaks[-1] / peaks[:2][-1], detail)


def measure_cpu(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Compare the CPU time of a fast large download and of a warm small GET with that of the last release.

    Both versions run at the same time on one core; see :func:`benchmarks.released.measure_gets`.
    """
    environments, size = versions(directory), min(scale.large_bytes, 256 * MIB)
    loads: dict[tuple[str, str], Callable[[Daemon], float]] = {
        ("large download", "ms/GiB"): partial(_download_cost, size),
        ("warm GET of 1 KiB", "us"): lambda node: get_cost(node.pid, _subject(node), _SMALL_FILES, 1),
    }
    pairs: dict[tuple[str, str], list[dict[str, list[float]]]] = defaultdict(list)
    for _ in range(scale.rounds):
        with contextlib.ExitStack() as stack:
            nodes = [
                stack.enter_context(_local(directory / name, each)).node for name, each in environments.items()
            ]
            threads = stack.enter_context(ThreadPoolExecutor(len(nodes)))
            list(threads.map(partial(_prepare_for_cpu, size), nodes))
            for key, load in loads.items():
                rounds = [list(threads.map(load, nodes)) for _ in range(1 + _ROUNDS_PER_PAIR)]
                new, old = zip(*rounds[1:], strict=True)  # the first round warms up the nodes
                pairs[key].append({"new": list(new), "old": list(old)})
    for (name, unit), results in pairs.items():
        yield compare_pairs(f"CPU per {name} over TLS, on one core", results, unit)


def _subject(node: Daemon) -> Subject:
    return Subject(node.port, "/v1/files", node.cert_path, {"Authorization": f"Bearer {node.keys[USER]}"})


def _prepare_for_cpu(size: int, node: Daemon) -> None:
    _subject(node).store(_SMALL_FILES, bytes(1024))
    _subject(node).store(["big"], bytes(size))
    os.sync()
    os.sched_setaffinity(node.pid, {min(os.sched_getaffinity(0))})


def _download_cost(size: int, node: Daemon) -> float:
    before = cpu_seconds(node.pid)
    curl(_subject(node), "1.1")
    return 1e3 * (cpu_seconds(node.pid) - before) * GIB / size
