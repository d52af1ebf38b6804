"""The client that commands use to call the running daemon's internal API."""

from __future__ import annotations

import http.client
import json
import re
import ssl
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click

from callfs.config.addresses import base_url, default_base_url
from callfs.config.schema import Config

F = TypeVar("F", bound=Callable[..., Any])

_BEARER = re.compile(r"[\x21-\x7e]+")

FAILURE_STATUS = 1
TIMEOUT_SECONDS = 600.0
"""The default timeout. It allows for moving a batch of files between nodes but still detects a dead daemon."""


class DaemonFailure(Exception):
    """
    The daemon was unreachable or rejected a request. The message gives the cause and the remedy.

    :ivar code: the stable error code, or an empty string if no daemon responded.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


def url_option(function: F) -> F:
    """Add the ``--url`` option, which selects the daemon that a command connects to."""
    return click.option(
        "--url",
        metavar="URL",
        default=None,
        help="Base URL of the daemon. Defaults to the local daemon of this configuration.",
    )(function)


class DaemonClient:
    """
    A client for one daemon.

    :ivar date: the ``Date`` header of the last response, which reflects the daemon's clock.
    :param config: provides the listen address and the internal secret.
    :param url: the base URL of another daemon, or ``None`` for the daemon of this configuration.
    :param timeout_seconds: the socket timeout.
    :param secret: an internal secret to use instead of the configured one.
    :param own_certificate: whether to also trust this configuration's certificate at ``url``, regardless of its
        issuer.
    :raises DaemonFailure: ``url`` is invalid, or the secret cannot be sent in a header.
    """

    def __init__(
        self,
        config: Config,
        url: str | None = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
        secret: str | None = None,
        own_certificate: bool = False,
    ) -> None:
        scheme = "https" if config.tls else "http"
        base = default_base_url(config.server.listen_addr, scheme) if url is None else base_url(url, scheme)
        if base is None:
            raise DaemonFailure(f"{url} is not a valid base URL; use the form https://node-1.example:8443")
        self.url = base
        self.date: str | None = None
        self._secret = config.auth.internal_proxy_secret[0].reveal() if secret is None else secret
        # Validate here, because the error that http.client raises for an invalid header would reveal the secret.
        if _BEARER.fullmatch(self._secret) is None:
            raise DaemonFailure("the internal secret must consist of visible ASCII characters without spaces")
        self._timeout_seconds = timeout_seconds
        # Ignore proxies configured in the environment, so that only the daemon sees the secret.
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=_tls_context(config, url is None, own_certificate)),
            _NoRedirect(),
        )

    def get(self, path: str) -> Any:
        """
        Fetch JSON from a path under ``/v1/internal/``.

        :raises DaemonFailure: the daemon did not respond, or it rejected the request.
        """
        return self._send(urllib.request.Request(self.url + path))  # noqa: S310 - base_url allows only http(s)

    def post(self, path: str, body: Mapping[str, Any]) -> Any:
        """
        Post JSON to an internal path and return the JSON response.

        :raises DaemonFailure: the daemon did not respond, or it rejected the request.
        """
        data = json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        return self._send(urllib.request.Request(self.url + path, data, headers, method="POST"))  # noqa: S310

    def _send(self, request: urllib.request.Request) -> Any:
        request.add_header("Authorization", f"Bearer {self._secret}")
        try:
            with self._opener.open(request, timeout=self._timeout_seconds) as response:
                body = response.read()
                self.date = response.headers.get("Date")
        except urllib.error.HTTPError as error:
            raise _parse_error_response(error, self.url) from None
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "reason", error)
            raise DaemonFailure(
                f"cannot reach the daemon at {self.url}: {reason}. Check that it is running and that the URL is "
                "correct."
            ) from error
        try:
            return json.loads(body)
        except ValueError:
            raise DaemonFailure(f"the server at {self.url} is not a CallFS daemon") from None


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """A handler that refuses redirects. The daemon never redirects, and no other server may see the secret."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        """Do not follow the redirect."""


def _tls_context(config: Config, is_local: bool, own_certificate: bool) -> ssl.SSLContext:
    """Return the TLS context that verifies the daemon's certificate."""
    if is_local and config.server.cert_file is not None:
        return _pinned_context(config.server.cert_file)
    backend = config.backend
    context = ssl.create_default_context(
        cafile=None if backend.internal_proxy_ca_file is None else str(backend.internal_proxy_ca_file)
    )
    if backend.internal_proxy_skip_tls_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if own_certificate and config.server.cert_file is not None:
        _add_certificate(context, config.server.cert_file)
    return context


def _pinned_context(cert_file: Path) -> ssl.SSLContext:
    """
    Return a TLS context that trusts the configured certificate directly.

    The certificate is issued for the name that clients use, not for ``localhost``, and this machine may not trust
    its CA.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    _add_certificate(context, cert_file)
    return context


def _add_certificate(context: ssl.SSLContext, cert_file: Path) -> None:
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cafile=str(cert_file))
    except OSError as error:
        raise DaemonFailure(f"cannot use the certificate in server.cert_file: {cert_file}: {error}") from error


def _parse_error_response(error: urllib.error.HTTPError, url: str) -> DaemonFailure:
    try:
        body = json.loads(error.read())
        code, message = str(body["code"]), str(body["message"])
    except (OSError, http.client.HTTPException, ValueError, KeyError, TypeError):
        return DaemonFailure(f"{url} responded with {error.code} {error.reason}; check that it is a CallFS daemon")
    if code == "AUTHENTICATION_FAILED":
        message = (
            f"the daemon at {url} uses a different internal secret; auth.internal_proxy_secret must be the same "
            "on all nodes"
        )
    return DaemonFailure(message, code)


def run_or_exit(command: str, job: Callable[[], None]) -> None:
    """
    Run a command's job. If the daemon is unreachable or rejects a request, print the error and exit with status 1.

    :param command: the command as the user types it, without ``callfs``.
    """
    try:
        job()
    except DaemonFailure as failure:
        click.echo(f"callfs {command}: {failure}", err=True)
        sys.exit(FAILURE_STATUS)
