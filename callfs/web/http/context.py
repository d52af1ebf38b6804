"""Holds what all requests of a site share: its collaborators and its limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from email.utils import formatdate
from typing import Protocol

from twisted.internet.interfaces import IProtocol, IReactorTime
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.errors import ServiceUnavailable
from callfs.ids import TokenBytes
from callfs.model import Principal
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.telemetry.metrics import Metrics
from callfs.web.application import Application
from callfs.web.cors import CrossOrigin
from callfs.web.http.forwarded import TrustedProxies
from callfs.web.http.idle_timer import SLOWEST_READER
from callfs.web.http.request_head import RequestHead
from callfs.web.http.stages import Stages
from callfs.web.messages import Request
from callfs.web.routing import Access, RouteEntry

Authenticate = Callable[[RequestHead, str, bool, Access], Principal]
"""
From a request's head, the client's address, whether it came over TLS, and the access that is wanted, to who asks;
raises :class:`callfs.errors.CallFSError`.
"""


@dataclass(frozen=True, kw_only=True)
class SiteSettings:
    """
    The limits of a site. Another value may take its place while the site runs.

    :param read_timeout_seconds: how long the client may be waited for while it sends nothing; and, from their first
        byte on, how long a request's headers may take in all.
    :param write_timeout_seconds: how long the client may be waited for while it takes nothing.
    :param slowest_reader: see :class:`callfs.web.http.idle_timer.ReaderTimer`, in bytes a second.
    :param linger_seconds: how long what still arrives is thrown away after the last answer of a connection.
    :param max_connections: beyond it new connections get 503.
    :param start_patience_seconds: how long a request waits for a node that is starting, before it is refused.
    :param trusted_proxies: whose word on the client's address is believed.
    :param cross_origin: which pages of other origins may use the site.
    :param transport_security: what ``Strict-Transport-Security`` says over TLS; empty: it isn't sent.
    :param alternative_service: what ``Alt-Svc`` says over TLS: where HTTP/3 is spoken; empty: it isn't.
    :param slow_request_seconds: a warning is written of a request that waits longer for its answer; 0: of none.
    """

    read_timeout_seconds: float = 30.0
    write_timeout_seconds: float = 30.0
    slowest_reader: int = SLOWEST_READER
    linger_seconds: float = 2.0
    max_connections: int = 10000
    start_patience_seconds: float = 10.0
    trusted_proxies: TrustedProxies = field(default_factory=TrustedProxies)
    cross_origin: CrossOrigin = field(default_factory=CrossOrigin)
    transport_security: str = "max-age=31536000"
    alternative_service: str = ""
    slow_request_seconds: float = 0.0


@dataclass(frozen=True, kw_only=True)
class Upgraded:
    """
    The protocol that takes a connection over after an upgrade.

    :param protocol: gets the transport, then the request's head as it came and all that follows; it sends the 101.
    :param traffic: bytes received and sent so far, for the access event.
    :param changes: whether it changes the file.
    """

    protocol: IProtocol
    traffic: Callable[[], tuple[int, int]] = lambda: (0, 0)
    changes: bool = False


class UpgradeRoute(Protocol):
    """Takes over requests for ``/v1/files/ws/{path}`` that ask for a WebSocket."""

    entry: RouteEntry
    """What it serves."""

    def authorization(self, headers: Mapping[str, str]) -> str | None:
        """The credentials of the handshake, in the words of an ``Authorization`` header."""

    def changes(self, parameters: Mapping[str, str]) -> bool:
        """Whether a handshake with these query parameters asks for, or may mean, a change of files."""

    async def upgrade(self, request: Request) -> Upgraded:
        """
        Decide on the handshake.

        :raises callfs.errors.CallFSError: refused; answered as any other error; the connection stays HTTP.
        """


@dataclass(kw_only=True)
class Context:
    """
    The collaborators of a site.

    :param clock: measures time limits; a clock that never goes back.
    :param now: the wall clock, an instant, for ``Date``.
    :param ready: as long as it is false, everything but what :func:`callfs.web.routing.open_before_ready` names
        waits for it, and is answered with 503 when that takes too long.
    :param starting: fired when that has changed, or won't any more.
    :param closing: no request is accepted on a connection after the one under way.
    """

    application: Application
    settings: SiteSettings
    authenticate: Authenticate
    metrics: Metrics
    clock: IReactorTime
    now: Callable[[], int]
    pool: ThreadPool | None
    token_bytes: TokenBytes
    upgrade: UpgradeRoute | None
    log: Logger
    ready: bool = False
    starting: Signal = field(default_factory=Signal)
    closing: bool = False
    _date_second: int = -1
    _date: str = ""
    _date_line: bytes = b""

    def __post_init__(self) -> None:
        self.stages = Stages(self.clock)

    async def started(self) -> None:
        """
        Wait until requests are served.

        :raises callfs.errors.ServiceUnavailable: that takes too long, or the site ends before.
        """
        error = ServiceUnavailable("the server is starting; try again soon")
        if not self.closing:
            await with_timeout(
                self.starting.wait(), self.settings.start_patience_seconds, self.clock, lambda: error
            )
        if not self.ready:
            raise error

    def date(self) -> str:
        """The value of the ``Date`` header, made once a second."""
        second = self.now() // 1_000_000
        if second != self._date_second:
            self._date_second = second
            self._date = formatdate(second, usegmt=True)
            self._date_line = f"Date: {self._date}\r\n".encode()
        return self._date

    def date_line(self) -> bytes:
        """The ``Date`` header as HTTP/1 has it."""
        self.date()
        return self._date_line

    def transport_security(self, secure: bool) -> str:
        """The value of ``Strict-Transport-Security``; empty where it isn't sent."""
        return self.settings.transport_security if secure else ""

    def alternative_service(self, secure: bool, peer_host: str) -> str:
        """
        The value of ``Alt-Svc``; empty where it isn't sent.

        Through a proxy it would reach clients that may not get here.
        """
        value = self.settings.alternative_service
        if not value or not secure or self.settings.trusted_proxies.has(peer_host):
            return ""
        return "clear" if self.closing else value
