"""The dependencies and limits shared by all requests of a site."""

from collections.abc import Callable
from dataclasses import dataclass, field
from email.utils import formatdate

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.errors import CallFSError, ServiceUnavailable, UpgradeWaiting
from callfs.ids import TokenBytes
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics
from callfs.web.application import Application
from callfs.web.cors import CorsPolicy, Vocabulary
from callfs.web.server.http.batching import RequestBatcher
from callfs.web.server.http.forwarded import TrustedProxies
from callfs.web.server.http.front_end import Authenticate, FrontEnds
from callfs.web.server.http.held_responses import Holders
from callfs.web.server.http.idle_timer import MIN_READ_RATE
from callfs.web.server.http.short_path import ShortPath


@dataclass(frozen=True, kw_only=True)
class SiteSettings:
    """
    The limits of a site. They can be replaced while the site is running.

    :param read_timeout_seconds: how long to wait for a client that sends nothing. This also limits the total time
        for a request's headers, measured from their first byte.
    :param write_timeout_seconds: how long to wait for a client that reads nothing.
    :param min_read_rate: in bytes per second; see :class:`callfs.web.server.http.idle_timer.SlowReaderTimer`.
    :param linger_seconds: how long incoming data is discarded after the last response on a connection.
    :param max_connections: the connection limit. Further connections receive 503.
    :param startup_wait_seconds: how long a request waits for a starting node before it is rejected.
    :param trusted_proxies: the proxies that are trusted to report the client's address.
    :param cross_origin: the CORS policy.
    :param transport_security: the ``Strict-Transport-Security`` value sent over TLS, or empty to omit it.
    :param alternative_service: the ``Alt-Svc`` value that advertises HTTP/3 over TLS, or empty to omit it.
    :param slow_request_seconds: the response time above which a warning is logged, or 0 to disable the warning.
    """

    read_timeout_seconds: float = 30.0
    write_timeout_seconds: float = 30.0
    min_read_rate: int = MIN_READ_RATE
    linger_seconds: float = 2.0
    max_connections: int = 10000
    startup_wait_seconds: float = 10.0
    trusted_proxies: TrustedProxies = field(default_factory=TrustedProxies)
    cross_origin: CorsPolicy = field(default_factory=CorsPolicy)
    transport_security: str = "max-age=31536000"
    alternative_service: str = ""
    slow_request_seconds: float = 0.0


@dataclass(kw_only=True)
class Context:
    """
    The dependencies and shared state of a site.

    :param clock: the monotonic clock used for timeouts.
    :param now: returns the current wall-clock timestamp, for the ``Date`` header.
    :param memory: this process's memory for transfers.
    :param short_path: ``None`` if every read has to wait for the metadata store.
    :param complete_error: returns the error to report to a user, given the one that was raised.
    :param ready: whether startup is complete. Until then, requests wait and receive 503 if the wait times out,
        except those that their front end exempts.
    :param upgrade_wait: set while the startup waits for the upgrade of other nodes.
    :param starting: fired when ``ready`` becomes true or the site stops.
    :param closing: whether the site is stopping. If so, a connection accepts no request after its current one.
    :param window_growth_bytes: the total growth of all HTTP/2 receive windows; see
        :mod:`callfs.web.server.http2.windows`.
    """

    front_ends: FrontEnds
    application: Application
    settings: SiteSettings
    authenticate: Authenticate
    metrics: Metrics
    clock: IReactorTime
    now: Callable[[], int]
    pool: ThreadPool | None
    token_bytes: TokenBytes
    log: Logger
    memory: TransferMemory
    short_path: ShortPath | None = None
    complete_error: Callable[[CallFSError, str], CallFSError] | None = None
    ready: bool = False
    upgrade_wait: UpgradeWaiting | None = None
    starting: Signal = field(default_factory=Signal)
    closing: bool = False
    window_growth_bytes: int = 0
    _date_second: int = -1
    _date: str = ""
    _date_line: bytes = b""

    def __post_init__(self) -> None:
        self.batcher = RequestBatcher(self.clock, self.short_path)
        self.holders = Holders(self.clock, self.batcher)
        self.vocabulary: Vocabulary = self.front_ends.vocabulary

    @property
    def cross_origin(self) -> CorsPolicy:
        """The current CORS policy."""
        return self.settings.cross_origin

    async def wait_until_ready(self) -> None:
        """
        Wait until the site is ready to serve requests.

        :raises callfs.errors.ServiceUnavailable: the wait timed out, or the site stopped first.
        """
        if (waiting := self.upgrade_wait) is not None:
            raise ServiceUnavailable(waiting.message, waiting_for=list(waiting.nodes))
        error = ServiceUnavailable("the server is starting; try again soon")
        if not self.closing:
            await with_timeout(self.starting.wait(), self.settings.startup_wait_seconds, self.clock, lambda: error)
        if not self.ready:
            raise error

    def date(self) -> str:
        """Return the ``Date`` header value, which is formatted at most once per second."""
        second = self.now() // 1_000_000
        if second != self._date_second:
            self._date_second = second
            self._date = formatdate(second, usegmt=True)
            self._date_line = f"Date: {self._date}\r\n".encode()
        return self._date

    def date_line(self) -> bytes:
        """Return the ``Date`` header serialized for HTTP/1."""
        self.date()
        return self._date_line

    def transport_security(self, secure: bool) -> str:
        """Return the ``Strict-Transport-Security`` value, or an empty string to omit the header."""
        return self.settings.transport_security if secure else ""

    def alternative_service(self, secure: bool, peer_host: str) -> str:
        """
        Return the ``Alt-Svc`` value, or an empty string to omit the header.

        The header is omitted behind a proxy, whose clients may be unable to reach this server directly.
        """
        value = self.settings.alternative_service
        if not value or not secure or self.settings.trusted_proxies.is_trusted(peer_host):
            return ""
        return "clear" if self.closing else value
