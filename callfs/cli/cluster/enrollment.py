"""Fetches a cluster's CA and secrets with a join token, and reserves the new node's ID."""

import socket
import ssl
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import msgspec
from cryptography import x509

from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.status import parse_node_view
from callfs.cli.output import count_text
from callfs.cli.polling import poll
from callfs.cli.redundancy.report import fetch_status, gaps
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.cluster.join_token import JoinToken, fingerprint
from callfs.runtime.certificates import CertificateAuthority, certificate_pem, parse_key
from callfs.runtime.file_status import exists

ROUTES = "/v1/internal/raft"

_CONNECT_TIMEOUT_SECONDS = 10.0
_PROBE_TIMEOUT_SECONDS = 3.0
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
            if exists(token_file):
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
    ca, local_host = fetch_ca(url)
    if fingerprint(ca) != token.ca_fingerprint:
        raise SetupFailed(
            f"the server at {url} does not belong to the token's cluster, so the token was not sent. Check the URL "
            "and the token"
        )
    grant = member_client(url, ca, "none").post(f"{ROUTES}/enroll", {"token": token.reveal()})
    return Enrollment(CertificateAuthority(ca, parse_key(grant["ca_key"])), grant["settings"], local_host)


def fetch_ca(url: str, *, is_optional: bool = False) -> tuple[x509.Certificate, str]:
    """
    Return the CA certificate that a server claims to have, and this machine's address on the connection.

    :param is_optional: whether to give up early.
    :raises SetupFailed: the server is unreachable, or has no CA.
    """
    timeout = _PROBE_TIMEOUT_SECONDS if is_optional else _CONNECT_TIMEOUT_SECONDS
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    parts = urlsplit(url)
    try:
        with closing(HTTPSConnection(parts.netloc, timeout=timeout, context=unverified)) as server:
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
    except msgspec.DecodeError, ValueError:
        pass
    raise SetupFailed(
        f"the server at {url} does not accept join tokens; use the URL that 'callfs cluster token' prints"
    )


def member_client(
    url: str, ca: x509.Certificate, secret: str, timeout: float = _REQUEST_TIMEOUT_SECONDS
) -> DaemonClient:
    """Return a client that trusts only the cluster's CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Only members have certificates from this CA, and any member will do under any of its names.
    context.check_hostname = False
    context.load_verify_locations(cadata=certificate_pem(ca))
    return DaemonClient(url, secret, timeout, context)


def required_keys(status: dict[str, Any]) -> dict[int, str]:
    """Return the fingerprints of the cluster's encryption keys from a member's status."""
    return {int(number): each for number, each in status.get("required_keys", {}).items()}


class KnownNodes:
    """
    The node IDs that a cluster already uses.

    :param url: the URL of a member.
    :ivar running: the IDs of the members that are connected to that one.
    :ivar registered: the API URLs of the nodes that have served requests, by ID.
    :ivar required_keys: the fingerprints of the encryption keys that every node needs.
    """

    def __init__(self, url: str, ca: x509.Certificate, secret: str) -> None:
        self._connect = partial(member_client, ca=ca, secret=secret)
        self._member = member = self._connect(url)
        # This request waits until the member is ready, so it must be the first.
        self.registered = {each["instance_id"]: each["url"] for each in member.get("/v1/internal/nodes")["nodes"]}
        status = member.get(f"{ROUTES}/status")
        self.required_keys = required_keys(status)
        view = parse_node_view(status)
        self._members = {each.node_id for each in view.members}
        self.running = {view.node_id, *status["connected"]} & self._members

    def check(self, node_id: str, replace: bool) -> None:
        """
        Check that a new node can have an ID.

        :param replace: whether the node replaces a lost node with that ID.
        :raises SetupFailed: it cannot.
        """
        is_known = node_id in {*self._members, *self.registered}
        if node_id in self.running or (replace and self._responds(node_id)):
            raise SetupFailed(f"a node {node_id} is already running in the cluster; choose another --node-id")
        if is_known and not replace:
            raise SetupFailed(
                f"the cluster already has a node {node_id}, which is not running. If its disk is lost and this "
                "machine replaces it, pass --replace. Otherwise choose another --node-id"
            )
        if replace and not is_known:
            known = ", ".join(sorted({*self._members, *self.registered}))
            raise SetupFailed(f"the cluster has no node {node_id} to replace; pass --node-id with one of {known}")

    def _responds(self, node_id: str) -> bool:
        """Return whether a node answers at its own URL, although the member may be cut off from it."""
        with suppress(KeyError, DaemonFailure):
            status = self._connect(self.registered[node_id], timeout=_PROBE_TIMEOUT_SECONDS).get(f"{ROUTES}/status")
            return bool(status["node_id"] == node_id)
        return False

    def require_other_copies(self, node_id: str) -> None:
        """
        Check that all files can be read without a node that is not running.

        :raises SetupFailed: some cannot, or the cluster does not know.
        """
        status = poll(partial(fetch_status, self._member), lambda each: not gaps(each), _MEMBER_WAIT_SECONDS)
        if (count := status["files"]["unreadable"]) or gaps(status):
            found = "; ".join([f"{count_text(count, 'file')} cannot be read without it", *gaps(status)])
            raise SetupFailed(
                f"{node_id} was not replaced: {found}. 'callfs redundancy list' on a member shows the paths. If "
                f"other nodes are down, start them. To give up the files whose only copy is on {node_id}, pass "
                "--force"
            )

    def remove(self, node_id: str) -> None:
        """Remove a lost node from the Raft membership."""
        self._member.post(f"{ROUTES}/remove", {"node_id": node_id})
