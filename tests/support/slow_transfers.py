"""Many transfers that stop halfway, as those of slow clients do, until they are told to finish."""

from __future__ import annotations

import contextlib
import http.client
import ssl
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from tests.support.waiting import eventually

_PIECE_BYTES = 64 * 1024
_TRICKLE_SECONDS = 1.0
_TRICKLE_PIECES = 1000
_TIMEOUT_SECONDS = 120


class SlowTransfers:
    """
    The transfers to one server, each in its own thread. Leaving the ``with`` block lets them finish.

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

        eventually(are_stalled, within_seconds=_TIMEOUT_SECONDS, what="stalled transfers")

    @contextlib.contextmanager
    def _connect(self) -> Iterator[http.client.HTTPConnection]:
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=_TIMEOUT_SECONDS)
        if self._tls is not None:
            connection = http.client.HTTPSConnection(
                "127.0.0.1", self._port, timeout=_TIMEOUT_SECONDS, context=self._tls
            )
        with contextlib.closing(connection):
            yield connection

    def _upload(self, target: str, content: bytes, pause_seconds: float) -> None:
        view, position = memoryview(content), len(content) - _TRICKLE_PIECES
        with self._connect() as connection:
            connection.request("PUT", target, headers=self._headers | {"Content-Length": str(len(content))})
            for start in range(0, position, _PIECE_BYTES):
                connection.send(view[start : min(start + _PIECE_BYTES, position)])
                time.sleep(pause_seconds)
            self.stalled.append(target)
            while not self._may_finish.wait(_TRICKLE_SECONDS):
                connection.send(view[position : position + 1])
                position += 1
            connection.send(view[position:])
            response = connection.getresponse()
            assert response.status in (200, 201), f"PUT {target}: {response.status} {response.read()!r}"

    def _download(self, target: str, content: bytes) -> None:
        with self._connect() as connection:
            connection.request("GET", target, headers=self._headers)
            self.stalled.append(target)
            self._may_finish.wait()
            response, position = connection.getresponse(), 0
            while piece := response.read(_PIECE_BYTES):
                assert content.startswith(piece, position), f"GET {target}: {response.status}, at byte {position}"
                position += len(piece)
            assert position == len(content), f"GET {target} ended at byte {position}"
