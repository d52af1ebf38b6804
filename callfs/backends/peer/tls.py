"""Verifies the TLS certificates of other nodes."""

import ipaddress
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    TLSVersion,
    optionsForClientTLS,
    trustRootFromCertificates,
)
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from callfs.errors import StartupError
from callfs.runtime.tls_trust import SystemTrust

_PEM_END = b"-----END CERTIFICATE-----"


class UnusableCertificates(StartupError):
    """The file in ``backend.internal_proxy_ca_file`` contains no usable certificates."""


def read_certificates(path: Path) -> tuple[Certificate, ...]:
    """
    Read the certificates in a PEM file.

    :raises UnusableCertificates: the file has no certificates, or one of them cannot be parsed.
    :raises OSError: the file cannot be read.
    """
    blocks = [block + _PEM_END for block in path.read_bytes().split(_PEM_END)[:-1]]
    try:
        certificates = tuple(Certificate.loadPEM(block) for block in blocks)
    except crypto.Error:
        certificates = ()
    if not certificates:
        raise UnusableCertificates(f"{path} has no usable certificates: it should be a PEM file of the peers' CA")
    return certificates


def ca_expires_at(path: Path) -> float:
    """
    Return the latest expiry time of the CAs in a PEM file, in seconds since the epoch.

    The file may contain an old CA alongside its successor.

    :raises UnusableCertificates: see :func:`read_certificates`.
    :raises OSError: the file cannot be read.
    """
    expiries = [each.original.to_cryptography().not_valid_after_utc for each in read_certificates(path)]
    latest: datetime = max(expiries)
    return latest.timestamp()


@implementer(IPolicyForHTTPS)
class VerifiedPeers:
    """
    A TLS policy that accepts certificates valid for the host name in the peer's endpoint (RFC 9110, section 4.3.4).

    :param ca_certificates: the trusted CAs. If empty, the system's trust store is used.
    """

    def __init__(self, ca_certificates: Sequence[Certificate] = ()) -> None:
        self._trust = trustRootFromCertificates(list(ca_certificates)) if ca_certificates else SystemTrust()

    def creatorForNetloc(self, hostname: bytes, port: int) -> IOpenSSLClientConnectionCreator:
        return optionsForClientTLS(hostname.decode("ascii"), trustRoot=self._trust)


@implementer(IPolicyForHTTPS)
class UnverifiedPeers:
    """A TLS policy that accepts any certificate, for ``backend.internal_proxy_skip_tls_verify``."""

    def __init__(self) -> None:
        self._options = CertificateOptions(verify=False, raiseMinimumTo=TLSVersion.TLSv1_2)

    def creatorForNetloc(self, hostname: bytes, port: int) -> IOpenSSLClientConnectionCreator:
        return _UnverifiedConnection(hostname, self._options.getContext())


def policy_for(skip_verify: bool, ca_file: Path | None) -> IPolicyForHTTPS:
    """
    Return the TLS policy for the given settings.

    :param skip_verify: the value of ``backend.internal_proxy_skip_tls_verify``.
    :param ca_file: the value of ``backend.internal_proxy_ca_file``. If set, only the CAs in it are trusted.
    :raises UnusableCertificates: the file has no usable certificates.
    :raises OSError: the file cannot be read.
    """
    if skip_verify:
        return UnverifiedPeers()
    return VerifiedPeers(() if ca_file is None else read_certificates(ca_file))


@implementer(IOpenSSLClientConnectionCreator)
class _UnverifiedConnection:
    def __init__(self, hostname: bytes, context: SSL.Context) -> None:
        self._hostname = hostname
        self._context = context

    def clientConnectionForTLS(self, tlsProtocol: object) -> SSL.Connection:
        connection = SSL.Connection(self._context, None)
        if not _is_address(self._hostname):
            connection.set_tlsext_host_name(self._hostname)
        return connection


def _is_address(hostname: bytes) -> bool:
    try:
        ipaddress.ip_address(hostname.decode("ascii"))
    except ValueError:
        return False
    return True
