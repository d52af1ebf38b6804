"""Compares HTTP/2 with HTTP/1.1 for an upload through the nginx block of ``callfs setup``, at 80 ms."""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.figures import FULL, MIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.released import versions
from benchmarks.servers import USER, daemon
from benchmarks.subjects import CALLFS
from tests.support.forking import child_environment
from tests.support.nginx import running_nginx
from tests.support.ports import free_port
from tests.support.slow_link import slow_link

_PRINT_BLOCK = "from callfs.cli.setup import proxy; print(proxy._NGINX_MAP, proxy._NGINX.template, '}')"
_CERTIFICATE = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout localhost.key -out localhost.crt"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Upload with curl through each version's block. The last release's gets a small file, because it is slow."""
    subprocess.run(["openssl", *_CERTIFICATE.split()], cwd=directory, check=True, capture_output=True)
    with daemon(directory / "node") as (node, _):
        for name, version in versions(directory).items():
            size = (256 if scale == FULL else 128) * MIB if name == CALLFS else 4 * MIB
            source, port = make_source(directory / f"{name}.bin", size), free_port()
            (directory / name).mkdir()
            block = _block(directory, version, port, node.port)
            with running_nginx(directory / name, block), slow_link(port) as delayed:
                upload = partial(_upload, source, delayed, node.keys[USER])
                rates = interleave_pair(3, partial(upload, "--http2"), partial(upload, "--http1.1"))
            title = f"HTTP/2 upload of {size // MIB} MiB through nginx at 80 ms, block of {name}"
            yield compare(title, rates, "MiB/s", "HTTP/1.1")


def _block(directory: Path, version: Mapping[str, str], port: int, node_port: int) -> str:
    command = [sys.executable, "-c", _PRINT_BLOCK]
    text = subprocess.check_output(command, cwd=directory, env=child_environment(dict(version)), text=True)
    values = {
        "/etc/ssl": directory,
        "$HOST": "localhost",
        "$PORT": f"127.0.0.1:{port}",
        "$NODE": f"127.0.0.1:{node_port}",
    }
    for placeholder, value in values.items():
        text = text.replace(placeholder, str(value))
    return text


def _upload(source: Path, port: int, key: str, protocol: str) -> float:
    """Return the rate in MiB/s."""
    options = ["-fsS", "--cacert", "localhost.crt", "-o", "/dev/null", "-w", "%{time_total}", protocol]
    command = ["curl", *options, "-H", f"Authorization: Bearer {key}", "-T", str(source)]
    seconds = subprocess.check_output([*command, f"https://localhost:{port}/v1/files/large"], cwd=source.parent)
    return source.stat().st_size / MIB / float(seconds)
