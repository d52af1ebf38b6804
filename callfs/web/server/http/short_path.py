"""
The short path, which answers ordinary reads of small files without a coroutine, a Deferred or a thread.

It only succeeds or declines. Until a response is complete it changes nothing, so a declined request starts on the
ordinary path as if it had just arrived, and is counted and refused only there. It accepts a closed list of request
shapes, so that a new header or option takes the ordinary path until it is added.

Each step runs for a whole batch before the next, which keeps its code in the CPU's caches:

1. The protocol's :class:`Reader` recognizes the request and verifies its credentials.
2. One query finds the files, and their permissions are checked.
3. The reader verifies the content and builds the response.
4. The exchange sends and logs it, as it does on the ordinary path.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

import msgspec
from twisted.logger import Logger

from callfs.errors import CallFSError
from callfs.fs.cached_reads import CachedFile, CachedReads
from callfs.model import Principal
from callfs.telemetry.metrics import Metrics
from callfs.web.messages import Response
from callfs.web.server.http.front_end import FrontEnd, Incoming
from callfs.web.server.http.response_body import memory_cost

MAX_BATCH = 32
"""The most requests that share the steps. More would delay the first response, and hold more content in memory."""

METHODS = ("GET", "HEAD")

_OF_CLIENTS = "host authorization cookie connection keep-alive te content-length content-type date user-agent"
_OF_READS = """
    accept accept-charset accept-encoding accept-language cache-control pragma range if-range if-match if-none-match
    if-modified-since if-unmodified-since
"""
_OF_BROWSERS = """
    origin referer priority dnt sec-gpc save-data purpose sec-purpose upgrade-insecure-requests x-requested-with
    sec-fetch-dest sec-fetch-mode sec-fetch-site sec-fetch-storage-access sec-fetch-user sec-ch-ua sec-ch-ua-mobile
    sec-ch-ua-platform alt-used
"""
_OF_PROXIES = """
    forwarded via x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme
    x-forwarded-server x-real-ip x-scheme x-request-id x-amzn-trace-id cdn-loop cf-connecting-ip cf-ipcountry cf-ray
    cf-visitor traceparent tracestate baggage sentry-trace
"""
_OF_S3 = """
    x-amz-date x-amz-content-sha256 x-amz-checksum-mode x-amz-user-agent x-amz-api-version amz-sdk-invocation-id
    amz-sdk-request amz-sdk-retry
"""
HEADERS = frozenset(f"{_OF_CLIENTS} {_OF_READS} {_OF_BROWSERS} {_OF_PROXIES} {_OF_S3}".split())
"""The request headers that the readers either ignore, or pass to the functions of the ordinary path."""

_log = Logger()


class Read(msgspec.Struct, frozen=True):
    """
    An authenticated request for a file.

    :param route: the label in the access log and the metrics.
    :param request: the request in the reader's own terms.
    """

    principal: Principal
    path: str
    route: str
    request: Any


class Candidate(Incoming, Protocol):
    """The interface that the short path needs from an exchange that has not started."""

    front_end: FrontEnd
    is_disconnected: bool

    def answer(self, read: Read, response: Response) -> None:
        """Complete the request with a response."""

    def start(self) -> None:
        """Start the request on the ordinary path."""


_Answer = tuple[Candidate, Read, CachedFile, Response]


class Reader(Protocol):
    """The short path of one front end. A method declines by returning ``None``, or by raising a CallFSError."""

    def recognize(self, incoming: Incoming) -> Read | None:
        """Return the read that a request asks for. This must not change ``incoming``, or count a failure."""

    def respond(self, read: Read, file: CachedFile) -> Response | None:
        """Return the response for a file that the principal may read."""


class ShortPath:
    """
    The short path of one process.

    :ivar readers: the reader of each front end that has one.
    """

    def __init__(self, files: CachedReads, metrics: Metrics) -> None:
        self.files = files
        self.readers: dict[FrontEnd, Reader] = {}
        self._metrics = metrics

    def serve(
        self, exchanges: Sequence[Candidate], afterwards: Callable[[Callable[[], None]], None]
    ) -> list[Candidate]:
        """
        Answer at most :data:`MAX_BATCH` requests, and return those that the caller must start instead.

        :param afterwards: takes a step that can wait until the responses have been sent.
        """
        try:
            answers, declined = self._prepare(exchanges)
        except Exception:
            _log.failure("the short path for reads failed; the ordinary path serves the requests")
            return list(exchanges)
        for exchange, read, _, response in answers:
            exchange.answer(read, response)
        afterwards(partial(self._count, answers))
        return declined

    def _count(self, answers: Sequence[_Answer]) -> None:
        self._metrics.short_reads(len(answers))
        for _, _, file, _ in answers:
            self.files.count(file)

    def _prepare(self, exchanges: Sequence[Candidate]) -> tuple[list[_Answer], list[Candidate]]:
        recognized, principals, paths, answers, declined = [], [], [], [], []
        for exchange in exchanges:
            reader = self.readers[exchange.front_end]
            try:
                read = None if exchange.is_disconnected else reader.recognize(exchange)
            except CallFSError:
                read = None
            if read is None:
                declined.append(exchange)
            else:
                recognized.append((exchange, reader, read))
                principals.append(read.principal)
                paths.append(read.path)
        if not recognized:
            return [], declined
        for (exchange, reader, read), file in zip(recognized, self.files.find(principals, paths), strict=True):
            try:
                response = None if file is None else reader.respond(read, file)
            except CallFSError:
                response = None
            # Overlapping ranges can make a response so large that it has to wait for memory.
            if file is None or response is None or (response.status == 206 and memory_cost(response)):
                declined.append(exchange)
            else:
                answers.append((exchange, read, file, response))
        return answers, declined
