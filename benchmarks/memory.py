"""Measures the daemon's memory use during many concurrent large uploads and downloads."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.clients import download, upload
from benchmarks.figures import MIB, Figure, Scale
from benchmarks.large import make_source
from benchmarks.servers import daemon

TRANSFERS = 8


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Run eight uploads and eight downloads concurrently and report the growth in resident memory.

    The growth is the peak that the kernel reports minus the resident size before the transfers.
    """
    source = make_source(directory / "source", scale.large_bytes)
    with daemon(directory / "daemon") as (node, server):
        upload(server, "/v1/files/warm", source)
        download(server, "/v1/files/warm", scale.large_bytes)
        before = node.resident_bytes()
        node.forget_peak()
        with ThreadPoolExecutor(2 * TRANSFERS) as threads:
            transfers = [
                transfer
                for number in range(TRANSFERS)
                for transfer in (
                    threads.submit(upload, server, f"/v1/files/{number}", source),
                    threads.submit(download, server, "/v1/files/warm", scale.large_bytes),
                )
            ]
            for transfer in transfers:
                transfer.result()
        growth = (node.resident_bytes(peak=True) - before) / MIB
    yield Figure(
        name=f"memory, {TRANSFERS} uploads and {TRANSFERS} downloads in parallel",
        value=growth,
        detail=f"growth in resident memory from {before / MIB:.0f} MiB",
        unit="MiB",
    )
