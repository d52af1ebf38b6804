"""Measures how much the generation of thumbnails delays small GETs, and the cost of HEIC tiles."""

import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.clients import send_request
from benchmarks.figures import FULL, Figure, Scale
from benchmarks.servers import daemon
from benchmarks.wrk import LoadGenerator, cpu_seconds
from tests.support.images import decoded, heic, photo

_BROWSER_CONNECTIONS = 6
_DISTINCT_PHOTOS = 5
"""Each stored copy has its own content ID, so it is decoded separately."""
_LOADS = (("1 connection", 1, 500), ("32 connections", 32, 50))
"""The GET loads and their numbers of thumbnails. On saturated cores, the decoder gets little CPU time."""
_SECONDS = 1


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the 99th percentile of GETs of 1 KiB while thumbnails of 12-megapixel photos are generated."""
    photos = [photo(seed) for seed in range(_DISTINCT_PHOTOS)]
    with daemon(directory / "node", {"server": {"workers": "auto"}}) as (node, server):
        gets = LoadGenerator(node)
        gets.get(_SECONDS)
        for name, connections, full_count in _LOADS:
            count = full_count if scale == FULL else full_count // 10
            paths = [f"/v1/files/photos/{number}.jpg" for number in range(count)]
            for number, path in enumerate(paths):
                send_request(server, "PUT", path, photos[number % len(photos)])
            quiet = [gets.get(_SECONDS, connections).p99_ms for _ in range(scale.rounds)]
            with ThreadPoolExecutor(_BROWSER_CONNECTIONS) as browser:
                started, busy = time.perf_counter(), []
                requests = [browser.submit(send_request, server, "GET", f"{path}?thumbnail=320") for path in paths]
                while not busy or not requests[-1].done():
                    busy.append(gets.get(_SECONDS, connections).p99_ms)
                for request in requests:
                    request.result()
                seconds = time.perf_counter() - started
            quiet += [gets.get(_SECONDS, connections).p99_ms for _ in range(scale.rounds)]
            during, without = statistics.median(busy), statistics.median(quiet)
            detail = f"{during:.2f} vs. {without:.2f} ms; median of {len(busy)} seconds, worst {max(busy):.2f} ms"
            title = f"99th percentile of GETs during {count} thumbnails, {name}"
            yield Figure(title, during / without, detail)
            detail = f"photos of {len(photos[0]) / 1e6:.1f} MB"
            yield Figure(f"thumbnails during GETs, {name}", count / seconds, detail, unit="/s")


def measure_heic(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the CPU time for the tile of a 12-megapixel HEIC photo with and without an embedded preview."""
    source = decoded(photo())
    photos = [heic(source, thumbnails=[320]), heic(source)]
    with daemon(directory / "node", {}) as (node, server):

        def tile_seconds(content: bytes) -> float:
            send_request(server, "PUT", "/v1/files/photo.heic", content)
            before = cpu_seconds(node.pid)
            send_request(server, "GET", "/v1/files/photo.heic?thumbnail=square")
            return cpu_seconds(node.pid) - before

        tile_seconds(photos[0])  # starts the decoder
        fast, slow = (statistics.median(tile_seconds(each) for _ in range(scale.rounds)) for each in photos)
    detail = f"{fast * 1000:.0f} vs. {slow * 1000:.0f} ms; a photo of {len(photos[0]) / 1e6:.1f} MB"
    yield Figure("CPU time of a HEIC tile, with vs. without a preview", fast / slow, detail)
