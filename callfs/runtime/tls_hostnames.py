"""
Verifies that a server's TLS certificate is valid for the requested host.

Twisted 26 rejects only a mismatch. If a certificate from a trusted CA has no ``subjectAltName``, or a malformed
one, Twisted logs the error and accepts the certificate for every host.
"""

from typing import Any

from OpenSSL import SSL, crypto
from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.python.failure import Failure
from zope.interface import implementer


@implementer(IOpenSSLClientConnectionCreator)
class HostnameVerifier:
    """
    A connection creator that replaces the host name check of another one, unless that one verifies nothing.

    :param host: a host name or an IP address.
    """

    def __init__(self, creator: IOpenSSLClientConnectionCreator, host: str) -> None:
        self._creator = creator
        self._host = host

    def clientConnectionForTLS(self, tlsProtocol: Any) -> SSL.Connection:
        def verify(_tls: SSL.Connection, certificate: crypto.X509, _error: int, depth: int, trusted: int) -> bool:
            if depth == 0:
                try:
                    self._check(certificate)
                except Exception:
                    tlsProtocol.failVerification(Failure())
                    return False
            return bool(trusted)

        connection: SSL.Connection = self._creator.clientConnectionForTLS(tlsProtocol)
        mode = connection.get_verify_mode()
        if mode != SSL.VERIFY_NONE:
            connection.set_verify(mode, verify)
        return connection

    def _check(self, certificate: crypto.X509) -> None:
        if isIPAddress(self._host) or isIPv6Address(self._host):
            verify_certificate_ip_address(certificate.to_cryptography(), self._host)
        else:
            verify_certificate_hostname(certificate.to_cryptography(), self._host)
