"""Sends one signed webhook request with treq."""

import re
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from twisted.web.client import Agent, BrowserLikePolicyForHTTPS
from twisted.web.http_headers import Headers
from twisted.web.iweb import IResponse
lazy from treq.client import HTTPClient

from callfs import __version__
from callfs.errors import BadRequest
from callfs.fs.changes.view import Event
from callfs.fs.webhooks.addresses import (
    CONNECT_SECONDS,
    AddressGuard,
    AddressRefused,
    GuardedEndpoint,
)
from callfs.fs.webhooks.records import Hook
from callfs.fs.webhooks.signing import signature_headers, signing_key
from callfs.runtime.deferreds import with_timeout
from callfs.runtime.http.connections import Connections
from callfs.runtime.http.errors import explain, was_cancelled
from callfs.runtime.http.treq_agent import TreqAgent
from callfs.runtime.tls_trust import SystemTrust

MAX_URL_LENGTH = 2000
TIMEOUT_SECONDS = 15.0
"""The time from the start of a request to its response headers."""

_MAX_RETRY_AFTER_SECONDS = 24 * 3600.0
_BODY_SECONDS = 1.0
_MAX_BODY_BYTES = 64 * 1024
_URL_CHARACTERS = re.compile(r"[A-Za-z0-9._~:/?\[\]@!$&'()*+,;=%-]+")
_HOST = re.compile(r"(?:[a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\.?|[0-9a-f.]*:[0-9a-f:.]*")


class Outcome(msgspec.Struct, frozen=True):
    """
    The result of one delivery attempt.

    :param status: the receiver's HTTP status, or ``None`` if there was no response.
    :param error: the reason for the failure, or ``None`` on success. It never contains the URL's path, query or
        credentials.
    :param retry_after_seconds: the delay that the receiver has requested.
    """

    status: int | None
    error: str | None
    retry_after_seconds: float = 0.0


def retry_after_seconds(text: str, now: int) -> float:
    """Return the delay in a ``Retry-After`` header, up to a day, or 0 if the header is invalid."""
    seconds = 0.0
    with suppress(ValueError, OverflowError):
        if text.isdecimal():
            seconds = float(text)
        elif (date := parsedate_tz(text)) is not None:
            seconds = mktime_tz(date) - now / 1_000_000
    return min(max(seconds, 0.0), _MAX_RETRY_AFTER_SECONDS)


def host_of(url: str) -> str:
    """
    Return the host of a webhook URL.

    :raises BadRequest: the URL cannot be used for a webhook.
    """
    with suppress(ValueError):
        parts = urlsplit(url)
        host = parts.hostname or ""
        is_well_formed = len(url) <= MAX_URL_LENGTH and _URL_CHARACTERS.fullmatch(url) and _HOST.fullmatch(host)
        if is_well_formed and parts.scheme in ("http", "https") and parts.port != 0:
            return host
    raise BadRequest(
        f"url must have the form https://host/path, with at most {MAX_URL_LENGTH} characters and no fragment; "
        "percent-encode spaces and other special characters"
    )


class _GuardedConnections(Connections):
    def __init__(self, reactor: Any, guard: AddressGuard) -> None:
        super().__init__(reactor, BrowserLikePolicyForHTTPS(SystemTrust()), CONNECT_SECONDS)
        self._guard = guard

    def tcp_endpoint(self, host: str, port: int) -> IStreamClientEndpoint:
        return GuardedEndpoint(self._reactor, self._guard, host, port)


class _BodyDiscarder(Protocol):
    """A reader that lets the receiver finish a short response, and aborts a long or slow one."""

    def __init__(self) -> None:
        self.done: Deferred[None] = Deferred(lambda _: self._abort())
        self._bytes = 0

    def dataReceived(self, data: bytes) -> None:
        self._bytes += len(data)
        if self._bytes > _MAX_BODY_BYTES:
            self._abort()

    def connectionLost(self, reason: Failure | None = None) -> None:
        if not self.done.called:
            self.done.callback(None)

    def _abort(self) -> None:
        self.transport.stopProducing()  # type: ignore[union-attr]


class Sender:
    """
    The HTTP client for webhooks. It verifies certificates, follows no redirects and stores no cookies.

    :param now: returns the current timestamp.
    :param format_time: formats a timestamp as the API does.
    :param is_trial: whether the webhooks are those of another server, so that nothing is sent.
    :ivar masters: the secrets from which webhook secrets are derived. New webhooks use the first. A reload replaces
        them.
    """

    def __init__(
        self,
        reactor: Any,
        guard: AddressGuard,
        masters: Sequence[bytes],
        now: Callable[[], int],
        format_time: Callable[[int], str],
        is_trial: bool = False,
    ) -> None:
        self._is_trial = is_trial
        self._format_time = format_time
        self.guard = guard
        self.masters = masters
        self._reactor = reactor
        self._now = now
        self._agent = Agent.usingEndpointFactory(reactor, _GuardedConnections(reactor, guard))

    async def check(self, url: str) -> None:
        """
        Check the URL of a new webhook. A name that does not resolve yet is accepted.

        :raises BadRequest: the URL is malformed, or its host has no allowed address.
        """
        resolving = self.guard.resolve(host_of(url))
        try:
            with suppress(DNSLookupError):
                await with_timeout(resolving, CONNECT_SECONDS, self._reactor, DNSLookupError)
        except AddressRefused as error:
            raise BadRequest(str(error)) from None

    async def send_change(self, hook: Hook, event: Event) -> Outcome:
        """Post a change. Every attempt has the same message ID."""
        return await self._send(hook, f"msg_{hook.id}_{event.cursor}", event.fields(self._format_time))

    async def send_notice(self, hook: Hook, kind: str, at: int) -> Outcome:
        """Post a ``test`` or ``reset`` message. The timestamp ``at`` identifies it."""
        data = {"kind": kind, "path": hook.path, "time": self._format_time(at)}
        return await self._send(hook, f"msg_{hook.id}_{kind}-{at}", data)

    async def _send(self, hook: Hook, message_id: str, data: Mapping[str, Any]) -> Outcome:
        if self._is_trial:
            return Outcome(None, "this server is a trial, which sends no webhooks")
        key = signing_key(self.masters, hook.fingerprint, hook.id)
        if key is None:
            return Outcome(
                None,
                "the secret that this webhook was created with is no longer configured; add it to auth.key_secret "
                "on every node, or remove the webhook and add it again",
            )
        body = msgspec.json.encode({"type": data["kind"], "timestamp": data["time"], "data": data})
        try:
            response = await self._post(hook.url, signature_headers(key, message_id, self._now(), body), body)
        except AddressRefused as error:
            return Outcome(None, str(error))
        except TimeoutError:
            return Outcome(None, f"the receiver did not respond within {TIMEOUT_SECONDS:g} s")
        except Exception as error:
            if was_cancelled(error):
                raise CancelledError from error
            return Outcome(None, f"no response from the receiver: {explain(error).text}")
        status = response.code
        if 200 <= status < 300:
            return Outcome(status, None)
        advice = "; redirects are not followed" if 300 <= status < 400 else ""
        retry_after = response.headers.getRawHeaders(b"retry-after", [b""])[0].decode("latin-1")
        delay = retry_after_seconds(retry_after, self._now())
        return Outcome(status, f"the receiver responded with status {status}{advice}", delay)

    async def _post(self, url: str, headers: dict[str, str], body: bytes) -> IResponse:
        headers |= {"Content-Type": "application/json", "User-Agent": f"CallFS/{__version__}"}
        parts = urlsplit(url)
        userinfo, _, authority = parts.netloc.rpartition("@")
        if userinfo:
            credentials = unquote_to_bytes(userinfo if ":" in userinfo else f"{userinfo}:")
            headers["Authorization"] = f"Basic {b64encode(credentials).decode()}"
        url = parts._replace(netloc=authority, path=parts.path or "/").geturl()
        request = HTTPClient(TreqAgent(self._agent, url.encode())).post(
            "http://unused.invalid/",
            data=body,
            headers=Headers({name: [value] for name, value in headers.items()}),
            allow_redirects=False,
            unbuffered=True,
            reactor=self._reactor,
        )
        response: IResponse = await request.addTimeout(TIMEOUT_SECONDS, self._reactor, _timed_out)
        # Bypass treq's decompression, which could turn a few bytes into gigabytes.
        while hasattr(response, "original"):
            response = response.original
        discarder = _BodyDiscarder()
        response.deliverBody(discarder)
        with suppress(TimeoutError):
            await with_timeout(discarder.done, _BODY_SECONDS, self._reactor, TimeoutError)
        return response


def _timed_out(_result: object, _seconds: float) -> IResponse:
    """Replace the various errors with which a cancelled request fails."""
    raise TimeoutError
