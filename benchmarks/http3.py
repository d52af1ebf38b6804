"""Compares one large HTTP/3 download with a minimal server built on the same library."""

import contextlib
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import MIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.servers import USER
from tests.support.daemon import Daemon
from tests.support.forking import die_with_parent
from tests.support.ports import free_port

_CLIENT = "gtlsclient"
_MAX_BYTES = 16 * MIB
"""Cap on the file size. Typical throughput is a few MiB/s, so a larger file would only take longer."""

_BARE_SERVER_SCRIPT = """\
import asyncio
import sys

from aioquic.asyncio import QuicConnectionProtocol, serve
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import ProtocolNegotiated

certificate, key, port, size = sys.argv[1:]
body = bytes(int(size))


class Bare(QuicConnectionProtocol):
    http = None

    def quic_event_received(self, event):
        if isinstance(event, ProtocolNegotiated):
            self.http = H3Connection(self._quic)
        for part in self.http.handle_event(event) if self.http else ():
            if isinstance(part, HeadersReceived):
                length = str(len(body)).encode()
                self.http.send_headers(part.stream_id, [(b":status", b"200"), (b"content-length", length)])
                self.http.send_data(part.stream_id, body, end_stream=True)
                self.transmit()


async def main():
    configuration = QuicConfiguration(is_client=False, alpn_protocols=["h3"])
    configuration.load_cert_chain(certificate, key)
    await serve("127.0.0.1", int(port), configuration=configuration, create_protocol=Bare)
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the download with ngtcp2's client, which is written in C, so the server is the bottleneck."""
    size = min(scale.large_bytes, _MAX_BYTES)
    source = make_source(directory / "source", size)
    (directory / "daemon").mkdir()
    node = Daemon(directory / "daemon", fresh=True, secure=True)
    node.start()
    try:
        client = node.client(USER)
        client.stored("/big", source.read_bytes())

        def ours() -> float:
            return _download(node.port, client.link("/big").json()["url"], size, directory)

        with _bare_server(directory, node, size) as port:
            rates = interleave_pair(
                scale.rounds, ours, lambda: _download(port, f"https://127.0.0.1:{port}/big", size, directory)
            )
        yield compare("one large download over HTTP/3, vs. bare aioquic", rates, "MiB/s", "bare aioquic")
    finally:
        node.close()


def require_client() -> None:
    """
    Check that the HTTP/3 client is installed.

    :raises SystemExit: the client is missing. The message explains how to install it.
    """
    if shutil.which(_CLIENT) is None:
        raise SystemExit(
            "the HTTP/3 benchmark needs gtlsclient, which is not installed: apt-get install -y ngtcp2-client"
        )


def _download(port: int, url: str, size: int, directory: Path) -> float:
    """Download a file and return the throughput in MiB/s."""
    target = directory / "downloaded"
    target.mkdir(exist_ok=True)
    started = time.perf_counter()
    subprocess.run(
        [_CLIENT, "-q", "--exit-on-all-streams-close", f"--download={target}", "127.0.0.1", str(port), url],
        check=True,
        capture_output=True,
    )
    elapsed = time.perf_counter() - started
    (file,) = target.iterdir()
    assert file.stat().st_size == size, f"received {file.stat().st_size} bytes"
    file.unlink()
    return size / MIB / elapsed


@contextlib.contextmanager
def _bare_server(directory: Path, node: Daemon, size: int) -> Iterator[int]:
    script = directory / "bare.py"
    script.write_text(_BARE_SERVER_SCRIPT)
    port = free_port()
    command = [sys.executable, str(script), str(node.cert_path), str(node.key_path), str(port), str(size)]
    process = subprocess.Popen(command, preexec_fn=die_with_parent, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        yield port
    finally:
        process.terminate()
        process.wait()
