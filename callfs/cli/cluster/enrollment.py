"""Fetches a cluster's CA and secrets with a join token, and reserves the new node's ID."""

from __future__ import annotations

import socket
import ssl
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import msgspec
from cryptography import x509

from callfs.cli.certificates import CertificateAuthority, certificate_pem, parse_key
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.status import parse_node_view
from callfs.client.daemon import DaemonClient
from callfs.cluster.join_token import JoinToken, fingerprint

ROUTES = "/v1/internal/raft"

_CONNECT_TIMEOUT_SECONDS = 10.0
_REQUEST_TIMEOUT_SECONDS = 60.0
_MEMBER_WAIT_SECONDS = 60
_POLL_SECONDS = 0.25
_MAX_CA_BYTES = 64 * 1024


class _CaBody(msgspec.Struct):
    certificate: str


@dataclass(frozen=True)
class Enrollment:
    """
    The data that a cluster gives to a new node.

    :param settings: the shared settings, by full key.
    :param local_host: this machine's address on the route to the cluster.
    """

    ca: CertificateAuthority
    settings: dict[str, Any] = field(repr=False)
    local_host: str

    @property
    def internal_secret(self) -> str:
        """The cluster's current internal secret."""
        secrets = self.settings["auth.internal_proxy_secret"]
        return secrets if isinstance(secrets, str) else str(secrets[0])


def wait_for_member(url: str, token_file: Path) -> None:
    """Wait for a limited time until a member is listening and the token file exists, as when all nodes start."""
    parts, deadline, is_reported = urlsplit(url), time.monotonic() + _MEMBER_WAIT_SECONDS, False
    while time.monotonic() < deadline:
        with (
            suppress(OSError),
            socket.create_connection((parts.hostname, parts.port or 443), _CONNECT_TIMEOUT_SECONDS),
        ):
            if token_file.exists():
                return
        if not is_reported:
            is_reported = True
            click.echo(f"Waiting up to {_MEMBER_WAIT_SECONDS} seconds for {url} and the token file.", err=True)
        time.sleep(_POLL_SECONDS)


def enroll(url: str, token: JoinToken) -> Enrollment:
    """
    Authenticate the member at ``url``, and exchange the token for the cluster's secrets.

    :raises SetupFailed: the server is unreachable, or is not a member of the token's cluster.
    :raises callfs.client.daemon.DaemonFailure: the server's certificate or the token was rejected.
    """
    ca, local_host = _fetch_ca(url)
    if fingerprint(ca) != token.ca_fingerprint:
        raise SetupFailed(
            f"the server at {url} does not belong to the token's cluster, so the token was not sent. Check the URL "
            "and the token"
        )
    grant = member_client(url, ca, "none").post(f"{ROUTES}/enroll", {"token": token.reveal()})
    return Enrollment(CertificateAuthority(ca, parse_key(grant["ca_key"])), grant["settings"], local_host)


def _fetch_ca(url: str) -> tuple[x509.Certificate, str]:
    """Return the CA certificate that a server claims to have, and this machine's address on the connection."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    parts = urlsplit(url)
    try:
        with closing(HTTPSConnection(parts.netloc, timeout=_CONNECT_TIMEOUT_SECONDS, context=unverified)) as server:
            server.request("GET", f"{parts.path}{ROUTES}/ca")
            local_host = server.sock.getsockname()[0]
            with server.getresponse() as response:
                status, body = response.status, response.read(_MAX_CA_BYTES)
    except (OSError, HTTPException) as error:
        raise SetupFailed(
            f"cannot reach a member at {url}: {error}. Check that its daemon is running, that it was set up by "
            "'callfs cluster init' or 'join', and that no firewall blocks the port"
        ) from error
    try:
        if status == HTTPStatus.OK:
            pem = msgspec.json.decode(body, type=_CaBody).certificate
            return x509.load_pem_x509_certificate(pem.encode()), local_host
    except (msgspec.DecodeError, ValueError):
        pass
    raise SetupFailed(
        f"the server at {url} does not accept join tokens; use the URL that 'callfs cluster token' prints"
    )


def member_client(url: str, ca: x509.Certificate, secret: str) -> DaemonClient:
    """Return a client that trusts only the cluster's CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Only members have certificates from this CA, and any member will do under any of its names.
    context.check_hostname = False
    context.load_verify_locations(cadata=certificate_pem(ca))
    return DaemonClient(url, secret, _REQUEST_TIMEOUT_SECONDS, context)


class KnownNodes:
    """
    The node IDs that a cluster already uses.

    :ivar running: the IDs of the members that are running.
    """

    def __init__(self, member: DaemonClient) -> None:
        self._member = member
        # This request waits until the member is ready, so it must be the first.
        self._registered = {each["instance_id"] for each in member.get("/v1/internal/nodes")["nodes"]}
        status = member.get(f"{ROUTES}/status")
        view = parse_node_view(status)
        self._members = {each.node_id for each in view.members}
        self.running = {view.node_id, *status["connected"]} & self._members

    def check(self, node_id: str, replace: bool) -> None:
        """
        Check that a new node can have an ID.

        :param replace: whether the node replaces a lost node with that ID.
        :raises SetupFailed: it cannot.
        """
        is_known = node_id in self._members | self._registered
        if node_id in self.running:
            raise SetupFailed(f"a node {node_id} is already running in the cluster; choose another --node-id")
        if is_known and not replace:
            raise SetupFailed(
                f"the cluster already has a node {node_id}, which is not running. If its disk is lost and this "
                "machine replaces it, pass --replace. Otherwise choose another --node-id"
            )
        if replace and not is_known:
            known = ", ".join(sorted(self._members | self._registered))
            raise SetupFailed(f"the cluster has no node {node_id} to replace; pass --node-id with one of {known}")

    def remove(self, node_id: str) -> None:
        """Remove a lost node from the Raft membership."""
        self._member.post(f"{ROUTES}/remove", {"node_id": node_id})
