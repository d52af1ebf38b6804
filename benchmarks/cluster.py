"""
Compares large transfers proxied through another node with direct transfers to the node that stores the file.

Over plain TCP, a proxied download uses ``splice``. With TLS on either connection, or below 4 MiB, the data passes
through Python.
"""

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from benchmarks.clients import download, upload
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.servers import Server, two_nodes
from tests.support.daemon import Daemon

_TARGET = "/v1/files/big"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Download, then replace, a large file on the first of two nodes through each node, one transfer at a time."""
    source = make_source(directory / "source", scale.large_bytes)
    with two_nodes(directory / "nodes") as ((_, holder), (proxy_node, other)):
        upload(holder, _TARGET, source)
        growths: dict[str, float] = {}

        def get(server: Server) -> float:
            return download(server, _TARGET, scale.large_bytes) / GIB

        def put(server: Server) -> float:
            return upload(server, _TARGET, source) / GIB

        def with_memory_tracking(name: str, transfer: Callable[[Server], float]) -> float:
            rate, growth = _growth_during(proxy_node, lambda: transfer(other))
            growths[name] = max(growth, growths.get(name, growth))
            return rate

        for warm in (put, get):
            warm(other)
        os.sync()
        for name, transfer in (("download", get), ("upload", put)):
            rates = interleave_pair(
                scale.rounds, partial(with_memory_tracking, name, transfer), partial(transfer, holder)
            )
            yield compare(f"one large {name} through another node", rates, "GiB/s", "direct")
    for name, growth in growths.items():
        yield _memory(name, growth)


def _growth_during(node: Daemon, transfer: Callable[[], float]) -> tuple[float, float]:
    """Run a transfer. Return its result and the node's peak growth in resident memory, in MiB."""
    before = node.resident_bytes()
    node.forget_peak()
    rate = transfer()
    return rate, (node.resident_bytes(peak=True) - before) / MIB


def _memory(name: str, growth: float) -> Figure:
    return Figure(
        name=f"memory of the proxying node, one large {name}",
        value=growth,
        detail="growth in resident memory",
        unit="MiB",
    )
