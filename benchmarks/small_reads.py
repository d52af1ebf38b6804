"""Compares the rates of an application's small reads with the last release, SeaweedFS and MinIO."""

import os
import ssl
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.clients import CONNECTIONS
from benchmarks.figures import Figure, Scale
from benchmarks.subjects import MINIO, NGINX, SEAWEEDFS, Subject, side_by_side, subjects
from benchmarks.wrk import get_rate
from callfs.client import Client
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.tokens import KEY_SECRET, sign

_PAGE = "https://app.example.org"
_SETTINGS = {"CALLFS_AUTH__KEY_SECRET": KEY_SECRET, "CALLFS_SERVER__CORS_ORIGINS": _PAGE}
_BROWSER = {
    "Connection": "keep-alive",
    "sec-ch-ua-platform": '"Linux"',
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0",
    "sec-ch-ua": '"Chromium";v="140", "Not=A?Brand";v="24"',
    "sec-ch-ua-mobile": "?0",
    "Accept": "*/*",
    "Origin": _PAGE,
    "Sec-Fetch-Site": "cross-site",
    "Sec-Fetch-Mode": "cors",
    "Sec-Fetch-Dest": "empty",
    "Referer": f"{_PAGE}/",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Accept-Language": "en-US,en;q=0.9",
}
"""The headers of a ``fetch`` in Chromium."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure GETs of random files by a restricted user, with a stored key and with a token."""
    names = [f"{number // 1000}-{number % 1000}" for number in range(scale.small_files)]
    larger = [f"larger-{name}" for name in names[: len(names) // 4]]

    def compare(
        title: str, servers: Mapping[str, Subject], files: Sequence[str], connections: int = CONNECTIONS
    ) -> Iterator[Figure]:
        rates = {name: partial(get_rate, each, files, scale.seconds, connections) for name, each in servers.items()}
        return side_by_side(title, "requests/s", scale.rounds, rates)

    with subjects(directory / "plain", (PREVIOUS_RELEASE, MINIO, SEAWEEDFS)) as servers:
        del servers[NGINX]
        for server in servers.values():
            server.store(names, os.urandom(1024))
        yield from compare(f"1 KiB GET, {CONNECTIONS} connections", servers, names)
        yield from compare("1 KiB GET, one connection", servers, names, connections=1)
        versions = {name: server for name, server in servers.items() if name not in (MINIO, SEAWEEDFS)}
        for server in versions.values():
            server.store(larger, os.urandom(20 * 1024))
        yield from compare("20 KiB GET", versions, larger)
    with subjects(directory / "tls", (PREVIOUS_RELEASE,), secure=True, environment=_SETTINGS) as servers:
        del servers[NGINX]
        for server in servers.values():
            server.store(names, os.urandom(1024))
        browsers = {name: _as_browser(server) for name, server in servers.items()}
        yield from compare("1 KiB GET with a token and a browser's headers, TLS", browsers, names)


def _as_browser(server: Subject) -> Subject:
    """Return a node as a page on another origin uses it, with a token in the URL."""
    tls = ssl.create_default_context(cafile=server.ca_file)
    key = server.headers["Authorization"].removeprefix("Bearer ")
    with Client(f"https://127.0.0.1:{server.port}", key, tls=tls) as client:
        signing_key = client.create_key(path="/shared", signing=True).key
    token = sign(signing_key, "/shared/", ["read"], max_size=None, max_age=600)
    return replace(server, prefix=f"/t/{token}{server.prefix}", headers=_BROWSER)
