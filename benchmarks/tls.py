"""Measures one large download over TLS: against nginx with the same cipher, and HTTP/2 against HTTP/1.1."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import GIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.servers import USER, nginx
from tests.support.daemon import Daemon

_CIPHER = "TLS_AES_256_GCM_SHA384"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the downloads with curl, which supports both HTTP versions and costs the same for every server."""
    source = make_source(directory / "source", scale.large_bytes)
    (directory / "daemon").mkdir()
    node = Daemon(directory / "daemon", fresh=True, secure=True)
    node.start()
    try:
        url, key = f"{node.origin}/v1/files/big", f"Authorization: Bearer {node.keys[USER]}"
        _curl(node.cert_path, url, "-H", key, "-T", str(source))

        def ours(version: str) -> float:
            return _curl(node.cert_path, url, "-H", key, version) / GIB

        with nginx(directory / "nginx", (node.cert_path, node.key_path)) as theirs:
            (directory / "nginx/nginx-files/big").hardlink_to(source)

            def nginx_rate() -> float:
                return _curl(node.cert_path, f"https://127.0.0.1:{theirs.port}/big", "--http1.1") / GIB

            rates = interleave_pair(scale.rounds, lambda: ours("--http1.1"), nginx_rate)
            yield compare("one large download over TLS, vs. nginx", 0.6, rates, "GiB/s", "nginx")
        rates = interleave_pair(scale.rounds, lambda: ours("--http2"), lambda: ours("--http1.1"))
        yield compare("the same over HTTP/2, vs. HTTP/1.1", 0.4, rates, "GiB/s", "HTTP/1.1")
    finally:
        node.close()


def _curl(ca_file: Path, url: str, *options: str) -> float:
    """Run one transfer and return the throughput in bytes per second."""
    command = ("curl", "-sSf", "--cacert", str(ca_file), "--tls13-ciphers", _CIPHER, "-o", "/dev/null")
    result = subprocess.run(
        [*command, "-w", "%{speed_download} %{speed_upload}", *options, url], capture_output=True, check=True
    )
    return max(map(float, result.stdout.split()))
