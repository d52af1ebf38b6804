"""Connects a node command to a running daemon, using the URL, secret and certificates of the configuration."""

import ssl
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from callfs.client import Client
from callfs.client.connections import ConnectionPool
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.addresses import base_url, default_base_url
from callfs.config.node_token import node_token
from callfs.quick_healthcheck import LOCAL_SERVER_NAME
from callfs.runtime.tls_client import client_context

if TYPE_CHECKING:
    from callfs.config.schema import Config


FAILURE_STATUS = 1
TIMEOUT_SECONDS = 600.0
"""The default timeout. It allows for moving a batch of files between nodes but still detects a dead daemon."""

_RELOAD = "If the certificate's file has changed, reload the daemon; otherwise check server.listen_addr"
_TRUST_CA = (
    "To trust a private CA or a self-signed certificate, such as that of a proxy, add it to a file and set "
    "backend.internal_proxy_ca_file to that file"
)


def url_option[F: Callable[..., Any]](function: F) -> F:
    """Add the ``--url`` option, which selects the daemon that a command connects to."""
    return click.option(
        "--url",
        metavar="URL",
        default=None,
        help="Base URL of the daemon. Defaults to the local daemon of this configuration.",
    )(function)


def connect(
    config: Config,
    url: str | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
    secret: str | None = None,
    own_certificate: bool = False,
    token_for: str | None = None,
) -> DaemonClient:
    """
    Return a client for a daemon.

    :param url: the base URL of another daemon, or ``None`` for the daemon of this configuration.
    :param secret: an internal secret to use instead of the configured one.
    :param own_certificate: whether to also trust this configuration's certificate at ``url``, regardless of its
        issuer.
    :param token_for: the ID of the diskless node at ``url``, to send its token instead of the secret.
    :raises DaemonFailure: ``url`` is invalid or is given on a trial, or the secret cannot be sent in a header.
    """
    if url is not None and config.server.trial:
        raise DaemonFailure(f"this server is a trial, which contacts no other node, such as {url}")
    scheme = "https" if config.tls else "http"
    peer_scheme = "https" if config.peer_tls else "http"
    base = default_base_url(config.server.listen_addr, scheme) if url is None else base_url(url, peer_scheme)
    if base is None:
        raise DaemonFailure(f"{url} is not a valid base URL; use the form https://node-1.example:8443")
    if token_for is not None:
        secret = node_token(config.auth.internal_proxy_secret[0], token_for)
    elif secret is None:
        secret = config.auth.internal_proxy_secret[0].reveal()
    tls = _tls_context(config, base, url is None, own_certificate)
    return DaemonClient(base, secret, timeout_seconds, tls, token_for, _RELOAD if url is None else _TRUST_CA)


def node_url(config: Config, instance_id: str, url: str) -> str | None:
    """
    Return the URL for :func:`connect` of a registered node, or ``None`` to reach it locally.

    The public name of a node with automatic HTTPS may lead to another host, which must not get the secret.
    That of a trial leads to the original.
    """
    is_own = instance_id == config.instance_discovery.instance_id or url == config.advertise_url
    return None if is_own and (config.server.acme_domains or config.server.trial) else url


def administrator_client(config: Config, timeout_seconds: float | None = None) -> Client:
    """
    Return a client for the public API of this configuration's daemon, with an administrator's permissions.

    :param timeout_seconds: if given, requests fail after this time and are not retried.
    :raises DaemonFailure: the configured certificate is unusable.
    """
    url = default_base_url(config.server.listen_addr, "https" if config.tls else "http")
    secret, tls = config.auth.internal_proxy_secret[0].reveal(), _tls_context(config, url, True, False)
    if timeout_seconds is None:
        return Client(url, secret, tls=tls)
    return Client(url, secret, timeout_seconds=timeout_seconds, patience_seconds=0, tls=tls)


def administrator_connections(config: Config) -> ConnectionPool:
    """Return keep-alive connections to this configuration's daemon, which send the internal secret."""
    url = default_base_url(config.server.listen_addr, "https" if config.tls else "http")
    headers = {"Authorization": f"Bearer {config.auth.internal_proxy_secret[0].reveal()}"}
    tls = _tls_context(config, url, True, False)
    # One request may hash terabytes. TCP keep-alive still detects a dead daemon.
    return ConnectionPool(url, headers, TIMEOUT_SECONDS, tls, mutation_timeout_seconds=7 * 86_400)


def _tls_context(config: Config, url: str, is_local: bool, own_certificate: bool) -> ssl.SSLContext | None:
    """Return the TLS context that verifies the daemon's certificate, or ``None`` for plain HTTP."""
    if url.startswith("http://"):
        return None  # loading the system's certificates takes longer than most commands
    if is_local and (local := local_context(config)) is not None:
        return local
    backend = config.backend
    ca_file = backend.internal_proxy_ca_file
    context = client_context(None if ca_file is None else str(ca_file), with_system=False)
    if backend.internal_proxy_skip_tls_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if own_certificate and config.server.cert_file is not None:
        _add_certificate(context, config.server.cert_file)
    return context


class _AcmeContext(ssl.SSLContext):
    """A context that asks a node with automatic HTTPS for its self-signed certificate, and trusts only that."""

    cert_file: Path

    def wrap_socket(self, sock: Any, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        # The file is read only now, because the daemon creates it at its first start.
        try:
            self.load_verify_locations(self.cert_file)
        except OSError as error:
            raise OSError(f"cannot use the node's certificate in {self.cert_file}: {error}") from None
        return super().wrap_socket(sock, *args, **kwargs | {"server_hostname": LOCAL_SERVER_NAME})


def local_context(config: Config) -> ssl.SSLContext | None:
    """Return a TLS context for the daemon of this configuration, or ``None`` if it has no certificate."""
    if (cert_file := config.local_cert_file) is None:
        return None
    if config.acme_path is None:
        return pinned_context(cert_file)
    context = _AcmeContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.cert_file = False, cert_file
    return context


def pinned_context(cert_file: Path) -> ssl.SSLContext:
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
