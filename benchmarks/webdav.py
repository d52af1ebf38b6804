"""
Measures WebDAV: a large directory listing against nginx's dav-ext module, and transfers against ``/v1/files``.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.clients import answered
from benchmarks.figures import Figure, Scale, alternating, compared
from benchmarks.pages import fill
from benchmarks.servers import Server, daemon, nginx

_ENTRIES = 10_000
_FILES = 300
_BODY = (
    b'<?xml version="1.0"?><propfind xmlns="DAV:"><prop><resourcetype/><getcontentlength/><getlastmodified/>'
    b"<getetag/></prop></propfind>"
)


def measure(folder: Path, scale: Scale) -> Iterator[Figure]:
    """Send one request at a time, which measures the server's work per request."""
    with daemon(folder / "daemon") as (node, ours), nginx(folder / "nginx", propfind=True) as theirs:
        (folder / "nginx/nginx-files/many").mkdir()
        node.terminate()
        fill(node.database, "/many", _ENTRIES)
        node.start()
        for number in range(_ENTRIES):
            (folder / f"nginx/nginx-files/many/{number:05}").write_bytes(b"x")
        rates = alternating(
            scale.load_rounds, partial(_listed, ours, "/dav/many"), partial(_listed, theirs, "/many/")
        )
        yield compared(f"PROPFIND of {_ENTRIES:,} entries, vs. nginx's dav-ext", 0.15, rates, "entries/s", "nginx")
        _files(ours, "PUT", "/v1/files/few")
        for method in ("GET", "PUT"):
            rates = alternating(
                scale.load_rounds,
                partial(_files, ours, method, "/dav/few"),
                partial(_files, ours, method, "/v1/files/few"),
            )
            yield compared(
                f"{method} of small files over WebDAV, vs. /v1/files", 0.9, rates, "requests/s", "/v1/files"
            )


def _listed(server: Server, target: str) -> float:
    began = time.perf_counter()
    found = answered(server, "PROPFIND", target, _BODY, "Depth: 1\r\n")
    took = time.perf_counter() - began
    assert found.count(b"<D:response>") > _ENTRIES
    return _ENTRIES / took


def _files(server: Server, method: str, folder: str) -> float:
    began = time.perf_counter()
    for number in range(_FILES):
        answered(server, method, f"{folder}/{number:05}", b"y" if method == "PUT" else b"")
    return _FILES / (time.perf_counter() - began)
