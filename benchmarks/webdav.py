"""
Measures WebDAV: a large directory listing against nginx's dav-ext module, and transfers against ``/v1/files``.
"""

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.clients import send_request
from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.pages import fill
from benchmarks.servers import Server, daemon, nginx

_ENTRIES = 10_000
_FILES = 300
_BODY = (
    b'<?xml version="1.0"?><propfind xmlns="DAV:"><prop><resourcetype/><getcontentlength/><getlastmodified/>'
    b"<getetag/></prop></propfind>"
)


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Send one request at a time, which measures the server's work per request."""
    with daemon(directory / "daemon") as (node, ours), nginx(directory / "nginx", propfind=True) as theirs:
        (directory / "nginx/nginx-files/many").mkdir()
        fill(node, "/many", _ENTRIES)
        node.start()
        for number in range(_ENTRIES):
            (directory / f"nginx/nginx-files/many/{number:05}").write_bytes(b"x")
        rates = interleave_pair(
            scale.load_rounds, partial(_listing_rate, ours, "/dav/many"), partial(_listing_rate, theirs, "/many/")
        )
        yield compare(f"PROPFIND of {_ENTRIES:,} entries, vs. nginx's dav-ext", rates, "entries/s", "nginx")
        _file_rate(ours, "PUT", "/v1/files/few")
        for method in ("GET", "PUT"):
            rates = interleave_pair(
                scale.load_rounds,
                partial(_file_rate, ours, method, "/dav/few"),
                partial(_file_rate, ours, method, "/v1/files/few"),
            )
            yield compare(f"{method} of small files over WebDAV, vs. /v1/files", rates, "requests/s", "/v1/files")


def _listing_rate(server: Server, target: str) -> float:
    started = time.perf_counter()
    body = send_request(server, "PROPFIND", target, _BODY, "Depth: 1\r\n")
    elapsed = time.perf_counter() - started
    assert body.count(b"<D:response>") > _ENTRIES
    return _ENTRIES / elapsed


def _file_rate(server: Server, method: str, directory: str) -> float:
    started = time.perf_counter()
    for number in range(_FILES):
        send_request(server, method, f"{directory}/{number:05}", b"y" if method == "PUT" else b"")
    return _FILES / (time.perf_counter() - started)
