"""Many transfers that stop halfway, as those of slow clients do, until they are told to finish."""

import contextlib
import http.client
import ssl
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from tests.support.waiting import eventually

PIECE_BYTES = 64 * 1024
_TRICKLE_SECONDS = 1.0
_TRICKLE_PIECES = 1000
TIMEOUT_SECONDS = 120


class SlowTransfers:
    """
    The transfers to one server, each in its own thread. Leaving the ``with`` block lets them finish.

    They use HTTP/1.1. :mod:`tests.support.slow_front_ends` has the other protocols.

    :param ca_file: the server's certificate, or ``None`` for plain HTTP.
    :ivar stalled: the targets of the transfers that have reached the point at which they stop.
    """

    def __init__(self, port: int, headers: Mapping[str, str], ca_file: Path | None = None) -> None:
        self.stalled: list[str] = []
        self._port = port
        self._headers = dict(headers)
        self._tls = None if ca_file is None else ssl.create_default_context(cafile=ca_file)
        self._may_finish = threading.Event()
        self._threads = ThreadPoolExecutor(2000)
        self._results: list[Future[None]] = []

    def __enter__(self) -> SlowTransfers:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._may_finish.set()
        self._threads.shutdown()
        if kind is None:
            for result in self._results:
                result.result()

    def upload(self, target: str, content: bytes, pause_seconds: float = 0.0) -> None:
        """
        Start an upload that sends most of its content, and then one byte per second.

        :param pause_seconds: the pause after each 64 KiB until then.
        """
        self._results.append(self._threads.submit(self._upload, target, content, pause_seconds))

    def download(self, target: str, content: bytes) -> None:
        """Start a download that does not read the response. In the end, it must receive ``content``."""
        self._results.append(self._threads.submit(self._download, target, content))

    def wait_until_stalled(self) -> None:
        """Wait until every transfer has stopped, and raise the error of one that has failed."""

        def are_stalled() -> bool:
            for result in self._results:
                if result.done():
                    result.result()
            return len(self.stalled) == len(self._results)

        eventually(are_stalled, within_seconds=TIMEOUT_SECONDS, what="stalled transfers")

    @contextlib.contextmanager
    def _connect(self) -> Iterator[http.client.HTTPConnection]:
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT_SECONDS)
        if self._tls is not None:
            connection = http.client.HTTPSConnection(
                "127.0.0.1", self._port, timeout=TIMEOUT_SECONDS, context=self._tls
            )
        with contextlib.closing(connection):
            yield connection

    def _pieces(self, target: str, content: bytes, pause_seconds: float) -> Iterator[memoryview]:
        """Yield the content of an upload at its sender's pace."""
        view, position = memoryview(content), len(content) - _TRICKLE_PIECES
        for start in range(0, position, PIECE_BYTES):
            yield view[start : min(start + PIECE_BYTES, position)]
            time.sleep(pause_seconds)
        self.stalled.append(target)
        while not self._may_finish.wait(_TRICKLE_SECONDS):
            yield view[position : position + 1]
            position += 1
        yield view[position:]

    def _stall(self, target: str) -> None:
        self.stalled.append(target)
        self._may_finish.wait()

    def _headers_for(self, method: str, target: str) -> dict[str, str]:
        return self._headers

    def _upload(self, target: str, content: bytes, pause_seconds: float) -> None:
        headers = self._headers_for("PUT", target) | {"Content-Length": str(len(content))}
        with self._connect() as connection:
            connection.request("PUT", target, self._pieces(target, content, pause_seconds), headers)
            response = connection.getresponse()
            assert response.status in (200, 201), f"PUT {target}: {response.status} {response.read()!r}"

    def _download(self, target: str, content: bytes) -> None:
        with self._connect() as connection:
            connection.request("GET", target, headers=self._headers_for("GET", target))
            self._stall(target)
            response, position = connection.getresponse(), 0
            while piece := response.read(PIECE_BYTES):
                assert content.startswith(piece, position), f"GET {target}: {response.status}, at byte {position}"
                position += len(piece)
            assert position == len(content), f"GET {target} ended at byte {position}"
