"""Connection settings for a Redis server: address, credentials and TLS."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from OpenSSL import crypto
from twisted.internet.endpoints import HostnameEndpoint, UNIXClientEndpoint, wrapClientTLS
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.ssl import Certificate, optionsForClientTLS, trustRootFromCertificates

from callfs.runtime.tls_hostnames import HostnameVerifier
from callfs.runtime.tls_trust import SystemTrust

DEFAULT_PORT = 6379

_PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class UnusableCAFile(Exception):
    """The CA file cannot be used. The message is meant for the operator."""


@dataclass(frozen=True)
class RedisAccess:
    """
    The connection settings for one server.

    :param address: ``host:port``, ``host``, ``:port``, ``[v6]:port``, or ``unix:/path``.
    :param username: a user in the server's access control list, or ``None`` for the default user.
    :param password: the user's password.
    :param tls: whether to encrypt the connection and verify the server's certificate.
    :param ca_file: a PEM file of trusted CAs, or ``None`` to use the system's trust store.
    """

    address: str
    username: str | None = None
    password: str | None = None
    tls: bool = False
    ca_file: Path | None = None

    def endpoint(self, reactor: Any, connect_seconds: float) -> IStreamClientEndpoint:
        """
        Create the client endpoint.

        :param connect_seconds: the connection timeout.
        :raises UnusableCAFile: ``ca_file`` contains no certificates.
        """
        if self.address.startswith("unix:"):
            return UNIXClientEndpoint(reactor, self.address.removeprefix("unix:"), timeout=connect_seconds)
        host, port = split_address(self.address)
        endpoint = HostnameEndpoint(reactor, host, port, timeout=connect_seconds)
        if not self.tls:
            return endpoint
        trust = SystemTrust() if self.ca_file is None else _load_trust_root(self.ca_file)
        creator = HostnameVerifier(optionsForClientTLS(host, trustRoot=trust), host)
        wrapped: IStreamClientEndpoint = wrapClientTLS(creator, endpoint)
        return wrapped

    def auth_command(self) -> tuple[str, ...]:
        """Return the ``AUTH`` command, or an empty tuple if there are no credentials."""
        if self.username is not None:
            # A user with ``nopass`` accepts any password.
            return ("AUTH", self.username, self.password or "")
        return () if self.password is None else ("AUTH", self.password)

    def redacted(self, text: str) -> str:
        """Return ``text`` with the password masked."""
        return text.replace(self.password, "***") if self.password else text


def split_address(address: str) -> tuple[str, int]:
    """
    Split an address into host and port.

    :raises ValueError: the port is not a number.
    """
    if address.startswith("["):
        host, _, rest = address[1:].partition("]")
        return host, int(rest.removeprefix(":") or DEFAULT_PORT)
    host, _, port = address.partition(":")
    return host or "localhost", int(port or DEFAULT_PORT)


def _load_trust_root(path: Path) -> Any:
    try:
        certificates = [Certificate.loadPEM(pem) for pem in _PEM_CERTIFICATE.findall(path.read_bytes())]
    except OSError, crypto.Error:
        certificates = []
    if not certificates:
        raise UnusableCAFile(f"{path} has no usable certificates: it should be a PEM file of the server's CA")
    return trustRootFromCertificates(certificates)
