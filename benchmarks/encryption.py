"""Compares the CPU time of a node that encrypts with that of one that does not. Lower is better."""

import contextlib
import shutil
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse, download, send_request, upload
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave
from benchmarks.large import make_source
from benchmarks.servers import USER, server_of
from benchmarks.subjects import WITHOUT_SCRUB, Subject
from benchmarks.tls import curl
from benchmarks.wrk import LoadGenerator, cpu_seconds
from tests.support.daemon import Daemon
from tests.support.encryption import enable, encryption

_SETTINGS = {"backend": {"inline_max_size": "auto"}, **WITHOUT_SCRUB}
_BIG = "/v1/files/big"
_SMALLER_BYTES = 16 * MIB
_SECONDS = 1
_ROUNDS_PER_PAIR = 3


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure large transfers, small requests, the peak memory and the rate of a rewrite."""
    source = make_source(directory / "source", scale.large_bytes)
    yield from _cpu_ratios(directory, make_source(directory / "part", max(scale.large_bytes // 4, 16 * MIB)), scale)
    for each in (make_source(directory / "smaller", _SMALLER_BYTES), source):
        yield _peak_memory(directory, each)
    yield _rewrite_rate(directory, source)


@contextlib.contextmanager
def _node(directory: Path, *, is_encrypted: bool, secure: bool = False) -> Iterator[Daemon]:
    directory.mkdir()
    node = Daemon(directory, _SETTINGS, fresh=True, secure=secure)
    try:
        node.start()
        if is_encrypted:
            enable(directory / "saved.keys", node)
        yield node
    finally:
        node.close()
        shutil.rmtree(directory)


def _cpu_ratios(directory: Path, source: Path, scale: Scale) -> Iterator[Figure]:
    """Run each load in alternating rounds on several pairs of new nodes, as :mod:`benchmarks.released` does."""
    size = source.stat().st_size

    def per_gib(load: LoadGenerator, transfer: Callable[[], object]) -> float:
        before = cpu_seconds(load.node.pid)
        transfer()
        return 1e3 * (cpu_seconds(load.node.pid) - before) * GIB / size

    def put(load: LoadGenerator) -> float:
        with contextlib.suppress(UnexpectedResponse):  # the first round has nothing to delete
            send_request(server_of(load.node), "DELETE", _BIG)
        return per_gib(load, partial(upload, server_of(load.node), _BIG, source))

    def get(load: LoadGenerator) -> float:
        return per_gib(load, partial(download, server_of(load.node), _BIG, size))

    def get_over_tls(load: LoadGenerator) -> float:
        return per_gib(load, partial(curl, _subject(load.node), "1.1"))

    loads: dict[tuple[str, str, float], Callable[[LoadGenerator], float]] = {
        ("large PUT", "ms/GiB", 1.5): put,
        ("large GET over TLS", "ms/GiB", 1.6): get_over_tls,
        ("large GET over HTTP, vs. sendfile", "ms/GiB", 4): get,
        ("1 KiB GET", "us", 1.1): lambda load: load.get(_SECONDS, files=1000).server_microseconds,
        ("1 KiB PUT", "us", 1.1): lambda load: load.put(_SECONDS).server_microseconds,
    }
    times: dict[tuple[str, bool], list[float]] = defaultdict(list)
    for number in range(scale.rounds):
        for secure in (False, True):
            with contextlib.ExitStack() as stack:
                nodes = {}
                for is_encrypted in (True, False) if number % 2 else (False, True):  # neither always goes first
                    starting = _node(directory / str(is_encrypted), is_encrypted=is_encrypted, secure=secure)
                    nodes[is_encrypted] = LoadGenerator(node := stack.enter_context(starting))
                    if secure:
                        curl(_subject(node), "1.1", source)
                for (name, _, _), load in loads.items():
                    if (load is get_over_tls) == secure:
                        measures = {is_encrypted: partial(load, each) for is_encrypted, each in nodes.items()}
                        for is_encrypted, results in interleave(_ROUNDS_PER_PAIR, measures).items():
                            times[name, is_encrypted] += results
    for name, unit, target in loads:
        figure = compare(f"CPU of an encrypted {name}", (times[name, True], times[name, False]), unit, "plaintext")
        yield replace(figure, detail=f"{figure.detail}; target: at most {target}")


def _subject(node: Daemon) -> Subject:
    return Subject(node.port, "/v1/files", node.cert_path, {"Authorization": f"Bearer {node.keys[USER]}"})


def _peak_memory(directory: Path, source: Path) -> Figure:
    size = source.stat().st_size
    with _node(directory / "memory", is_encrypted=True) as node:
        before = node.resident_bytes()
        node.forget_peak()
        upload(server_of(node), _BIG, source)
        download(server_of(node), _BIG, size)
        peak = node.resident_bytes(peak=True)
    name = f"peak memory, encrypted PUT and GET of {size // MIB:,} MiB"
    return Figure(name, peak / MIB, f"{before / MIB:.0f} MiB before", "MiB")


def _rewrite_rate(directory: Path, source: Path) -> Figure:
    size = source.stat().st_size
    with _node(directory / "rewrite", is_encrypted=False) as node:
        upload(server_of(node), _BIG, source)
        enable(directory / "saved.keys", node)
        started = time.perf_counter()
        encryption(node, "rewrite")
        seconds = time.perf_counter() - started
    detail = f"{size // MIB:,} MiB in {seconds:.1f} s, including the command's startup"
    return Figure("callfs encryption rewrite of one large file", size / MIB / seconds, detail, "MiB/s")
