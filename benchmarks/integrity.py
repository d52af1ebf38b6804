"""
Measures the cost of verifying downloads.

A verified download reads each chunk once for its CRC before ``sendfile`` sends it.
"""

from collections.abc import Iterator
from pathlib import Path

from benchmarks.clients import download, upload
from benchmarks.figures import GIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.servers import Server, daemon

_TARGET = "/v1/files/big"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a large download from the page cache with one from a daemon with ``verify_reads: false``."""
    source = make_source(directory / "source", scale.large_bytes)
    with (
        daemon(directory / "verified") as (_, verified),
        daemon(directory / "unverified", {"integrity": {"verify_reads": False}}) as (_, unverified),
    ):

        def get(server: Server) -> float:
            return download(server, _TARGET, scale.large_bytes) / GIB

        for server in (verified, unverified):
            upload(server, _TARGET, source)
            get(server)
        rates = interleave_pair(scale.rounds, lambda: get(verified), lambda: get(unverified))
    yield compare("one large verified download, vs. unverified", rates, "GiB/s", "unverified")
