"""
The child process that contacts receivers. It reads one request as JSON, and prints the error for each URL.

Apprise blocks, takes about 40 MB, and logs parts of its URLs. A process of its own keeps all that out of the
daemon. No text from a library or a receiver is passed on, because it may quote a secret.
"""

import base64
import json
import logging
import os
import re
import smtplib
import socket
import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

lazy import apprise
lazy import requests

from callfs.runtime.tls_client import configure_libraries
from callfs.runtime.trust_store import configure_requests

_INVALID = "Apprise does not accept this URL; check its scheme and its required parts"
_REJECTED = "the receiver did not accept it"
_IMPLICIT_TLS_PORT = 465
_CUT = "...\nRun callfs status for the rest."
_TITLE_MARKUP = 32
"""The room for what Apprise puts around a title."""
_NTFY_BYTES = 4095
"""Apprise allows more, but ntfy turns a longer message into an attachment, or refuses it."""
_MAX_ANSWER_BYTES = 4096
_HEALTHCHECKS_REFUSALS = {
    b"OK (not found)": "the monitor does not know this check",
    b"OK (rate limited)": "the monitor ignored it, because it gets too many",
}
_CAUSES: dict[type[BaseException], str] = {
    smtplib.SMTPAuthenticationError: "the mail server rejected the user name or password",
    smtplib.SMTPRecipientsRefused: "the mail server rejected the recipient",
    smtplib.SMTPSenderRefused: "the mail server rejected the sender's address",
    smtplib.SMTPNotSupportedError: "the mail server does not offer STARTTLS or authentication",
    ssl.SSLCertVerificationError: "the receiver's certificate is not trusted",
    ssl.SSLError: "the TLS handshake failed",
    socket.gaierror: "the host name cannot be resolved",
    TimeoutError: "the receiver did not respond in time",
}


def _cause(error: BaseException | None) -> str:
    """Describe an exception or one of its causes in fixed words. Return an empty string if none is known."""
    while error is not None:
        for kind, text in _CAUSES.items():
            if isinstance(error, kind):
                return text
        if isinstance(error, urllib.error.HTTPError):
            return f"the receiver responded with status {error.code}"
        if isinstance(error, smtplib.SMTPResponseException):
            return f"the mail server responded with code {error.smtp_code}"
        if isinstance(error, OSError) and isinstance(error.errno, int):
            return os.strerror(error.errno).lower()
        error = error.__cause__ or error.__context__
    return ""


class _Causes(logging.Handler):
    """Collects the cause of each thread's failure. Apprise catches exceptions, and only logs them."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.by_thread: dict[threading.Thread, str] = {}

    def emit(self, record: logging.LogRecord) -> None:
        cause = _cause(sys.exception())
        if status := re.search(r"\berror=([3-5][0-9][0-9])\b", record.getMessage()):
            cause = f"the receiver responded with status {status[1]}"
        if cause:
            self.by_thread.setdefault(threading.current_thread(), cause)


class _Redirects(threading.local):
    """
    Notices each thread's requests that a redirect has diverted. Apprise sees only the last status, which is 200.

    Other redirects must work, because a receiver can move, or redirect to its result.
    """

    error = ""

    def watch(self) -> None:
        """Examine all responses in this process. Apprise has no hook for that."""
        examine = self._examine

        class WatchedSession(requests.Session):
            def request(self, *args: Any, **kwargs: Any) -> requests.Response:
                response = super().request(*args, **kwargs)
                examine(response)
                return response

        requests.sessions.Session = WatchedSession  # type: ignore[misc]

    def _examine(self, response: Any) -> None:
        if not response.history:
            return
        first = response.history[0].request
        if _has_same_path(first.url, response.url):
            if first.method != response.request.method:
                self.error = "a redirect dropped the message; use the receiver's final URL, such as HTTPS"
        elif _is_page(response.content, response.headers.get("Content-Type", "")):
            self.error = "the receiver redirected to a web page, such as a login"


_redirects = _Redirects()


def _has_same_path(url: str, other: str) -> bool:
    """Return whether a redirect still reaches the receiver, as one to HTTPS or to a trailing slash does."""
    return urlsplit(url).path.rstrip("/") == urlsplit(other).path.rstrip("/")


def _is_page(answer: bytes, content_type: str) -> bool:
    start = answer[:_MAX_ANSWER_BYTES].strip().lower()
    return start.startswith((b"<!doctype html", b"<html")) or (b"<" in start and "text/html" in content_type)


def _prepare_message(
    url: str, message: dict[str, str] | None, seconds: float, causes: _Causes
) -> Callable[[], str]:
    """Parse a URL, and return the function that sends to it. Without a message, nothing is sent."""
    # With the default of four seconds, a slow receiver would get the same message at every retry.
    apprise.URLBase.socket_connect_timeout = apprise.URLBase.socket_read_timeout = seconds
    # The default asset makes receivers load Apprise's icons from the web.
    asset = apprise.AppriseAsset(
        app_id="CallFS",
        app_desc="CallFS",
        image_url_mask="",
        image_url_logo="",
        image_path_mask=False,
        async_mode=False,
        service_timeout=0,
    )
    try:
        service = apprise.Apprise.instantiate(url, asset=asset)
    except Exception:  # each of its plugins has its own parser
        service = None
    if service is not None and service.port == _IMPLICIT_TLS_PORT and not _has_option(url, "mode"):
        _use_implicit_tls(service)

    def send() -> str:
        if service is None:
            return _INVALID
        if message is None:
            return ""
        body = message["body"]
        if not _has_option(url, "overflow"):
            body = _shortened(body, _size_limit(service) - _size(message["title"]) - _TITLE_MARKUP)
            service.overflow_mode = apprise.OverflowMode.TRUNCATE  # escaping for HTML can lengthen it again
        if apprise.Apprise(service, asset=asset).notify(
            body, message["title"], message["kind"], body_format=apprise.NotifyFormat.TEXT
        ):
            return "" if _has_option(url, "redirect") else _redirects.error
        return causes.by_thread.get(threading.current_thread(), _REJECTED)

    return send


def _has_option(url: str, name: str) -> bool:
    return re.search(rf"[?&;]{name}=", url, re.IGNORECASE) is not None


def _use_implicit_tls(service: Any) -> None:
    """Make a mail service start with TLS. Otherwise it would wait for a greeting that port 465 never sends."""
    if "mailtos" in service.schemas():
        service.secure, service.secure_mode = True, "ssl"


def _size_limit(service: Any) -> int:
    return _NTFY_BYTES if "ntfy" in service.schemas() else int(service.body_maxlen)


def _size(text: str) -> int:
    """Return the length of a text in JSON. No service counts more, whether it counts characters or bytes."""
    return len(json.dumps(text))


def _shortened(body: str, limit: int) -> str:
    """Return a body that fits, and says so if it was cut. The most important problem comes first."""
    if _size(body) <= limit or limit <= _size(_CUT):
        return body
    length = bisect_right(range(1, len(body)), limit, key=lambda end: _size(body[:end] + _CUT))
    return body[:length] + _CUT


def _call_monitor(url: str) -> str:
    parts = urlsplit(url)
    credentials, _, host = parts.netloc.rpartition("@")
    # The configuration allows only HTTP and HTTPS.
    request = urllib.request.Request(parts._replace(netloc=host).geturl())  # noqa: S310
    request.add_header("User-Agent", "CallFS")
    if credentials:
        token = base64.b64encode(unquote(credentials).encode()).decode()
        request.add_unredirected_header("Authorization", f"Basic {token}")
    with urllib.request.urlopen(request) as response:  # noqa: S310 # nosec B310
        answer = response.read(_MAX_ANSWER_BYTES).strip()
    if not _has_same_path(url, response.url) and _is_page(answer, response.headers.get("Content-Type", "")):
        return "the monitor redirected to a web page, such as a login"
    with suppress(ValueError, AttributeError, RecursionError):
        if json.loads(answer).get("ok") is False:  # the form of Uptime Kuma
            return _REJECTED
    return _HEALTHCHECKS_REFUSALS.get(answer, "")


def _run(request: dict[str, Any]) -> list[str]:
    if request["messages"]:
        configure_requests()
        _redirects.watch()
    causes = _Causes()
    logging.getLogger("apprise").addHandler(causes)
    attempts = [_prepare_message(url, message, request["seconds"], causes) for url, message in request["messages"]]
    if request["heartbeat_url"]:
        attempts.append(partial(_call_monitor, request["heartbeat_url"]))
    errors = [_CAUSES[TimeoutError]] * len(attempts)

    def attempt(index: int) -> None:
        try:
            errors[index] = attempts[index]()
        except Exception as error:
            errors[index] = _cause(error) or f"it failed with {type(error).__name__}"

    threads = [threading.Thread(target=attempt, args=(index,)) for index in range(len(attempts))]
    deadline = time.monotonic() + request["seconds"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return errors


if __name__ == "__main__":
    configure_libraries()
    try:
        os.write(1, json.dumps(_run(json.load(sys.stdin))).encode())
    finally:
        os._exit(0)  # a thread may still be waiting for its receiver
