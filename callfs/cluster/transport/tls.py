"""
Mutual TLS between Raft peers.

Both sides present a certificate from the same CA. The names in it are checked during the Raft handshake.
"""

import re
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from cryptography import x509
from OpenSSL import SSL, crypto
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory
from twisted.internet.ssl import Certificate
from zope.interface import implementer

from callfs.cluster.transport.certificates import SubjectAltNames, expected_names
from callfs.errors import CannotTakePart
from callfs.runtime.tls_endpoints import TLSEndpoint, TLSFactory
from callfs.runtime.tls_records import encrypt_whole_buffers

_REFUSALS = {
    "certificate verify failed": (
        "its certificate wasn't issued by a CA in this node's raft.tls_ca_file, or has expired or is not yet valid "
        "by this node's clock"
    ),
    "alert certificate expired": (
        "it refuses this node's certificate (raft.tls_cert_file), which has expired, unless its clock is wrong"
    ),
    "alert bad certificate": (
        "it refuses this node's certificate (raft.tls_cert_file); check whether its clock is behind"
    ),
    "alert unknown ca": (
        "it refuses this node's certificate (raft.tls_cert_file), which wasn't issued by a CA that it trusts"
    ),
    "certificate": "it refuses this node's certificate (raft.tls_cert_file)",
}
"""Substrings of OpenSSL's certificate errors, and their explanations. The first match is used."""

_PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class TLSUnusable(CannotTakePart):
    """The ``raft.tls_*`` files cannot be used. The message is intended for the operator."""


class CertificateRefused(Exception):
    """A connection failed because one side rejected the other's certificate."""


def connection_error(error: Exception) -> Exception:
    """Translate a certificate error into :class:`CertificateRefused`. Return any other error unchanged."""
    if isinstance(error, SSL.Error):
        text = str(error)
        for substring, explanation in _REFUSALS.items():
            if substring in text:
                return CertificateRefused(explanation)
    return error


class _Credentials:
    """The certificate, key and CA certificates from one load of the files."""

    def __init__(self, cert_file: Path, key_file: Path, ca_file: Path) -> None:
        chain = [x509.load_pem_x509_certificate(pem) for pem in _PEM_CERTIFICATE.findall(cert_file.read_bytes())]
        ca_certificates = [Certificate.loadPEM(pem) for pem in _PEM_CERTIFICATE.findall(ca_file.read_bytes())]
        if not chain or not ca_certificates:
            raise TLSUnusable("raft.tls_cert_file and raft.tls_ca_file must contain PEM certificates")
        self.names = SubjectAltNames.from_certificate(chain[0])
        self.expires_at = _expiry(chain, ca_certificates)
        self.context = _context(chain, key_file, ca_certificates)


def _context(chain: list[x509.Certificate], key_file: Path, ca_certificates: list[Certificate]) -> SSL.Context:
    """Return the context for both incoming and outgoing connections."""
    if b"ENCRYPTED" in key_file.read_bytes():  # OpenSSL would ask for the passphrase on the terminal
        raise TLSUnusable("raft.tls_key_file is protected by a passphrase: store the key without one")
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(SSL.TLS1_2_VERSION)
    context.set_cipher_list(b"ECDHE+AESGCM:ECDHE+CHACHA20")
    context.set_options(SSL.OP_CIPHER_SERVER_PREFERENCE | SSL.OP_NO_COMPRESSION | SSL.OP_NO_TICKET)
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_session_id(b"callfs-raft")  # OpenSSL requires one with client certificates
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    encrypt_whole_buffers(context)
    context.use_certificate(chain[0])
    for intermediate in chain[1:]:
        context.add_extra_chain_cert(intermediate)
    context.use_privatekey_file(key_file)  # cryptography would turn an RSA-PSS key into a plain RSA key
    context.check_privatekey()
    # Both sides verify that the CA issued the peer's certificate. Its names can be checked only after the peer has
    # identified itself.
    context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT)
    trusted = context.get_cert_store()
    assert trusted is not None
    for each in ca_certificates:
        trusted.add_cert(each.original)
    return context


def _expiry(chain: list[x509.Certificate], ca_certificates: list[Certificate]) -> float:
    """Return the Unix time until which the first certificate of a chain has a valid path to its root CA."""
    candidates = chain[1:]
    for each in ca_certificates:
        with suppress(ValueError):  # a bundle can have old certificates that only OpenSSL accepts
            if (certificate := each.original.to_cryptography()).subject and certificate.issuer:  # parsed on access
                candidates.append(certificate)
    return _path_expiry(chain[0], candidates).timestamp()


def _path_expiry(certificate: x509.Certificate, candidates: list[x509.Certificate]) -> datetime:
    """Return when a certificate or a CA above it expires. Of a renewed CA's certificates, the latest counts."""
    others = [each for each in candidates if each.subject != certificate.issuer]
    ends = [_path_expiry(each, others) for each in candidates if each.subject == certificate.issuer]
    return min(certificate.not_valid_after_utc, max(ends, default=certificate.not_valid_after_utc))


@implementer(IOpenSSLServerConnectionCreator)
class PeerTLS:
    """
    A node's TLS certificate, private key and trusted CAs.

    :param cert_file: the node's certificate in PEM format, followed by any intermediate certificates.
    :param key_file: its private key in PEM format.
    :param ca_file: the CAs that must have issued the peers' certificates, in PEM format.
    :param node_id: this node's ID.
    :param raft_address: the address that peers connect to.
    :raises TLSUnusable: a file is unreadable or invalid, or the certificate does not name this node.
    """

    def __init__(self, cert_file: Path, key_file: Path, ca_file: Path, *, node_id: str, raft_address: str) -> None:
        self._files = (cert_file, key_file, ca_file)
        self._node_id = node_id
        self._raft_address = raft_address
        self.reload()

    def reload(self) -> None:
        """
        Reload the files. New connections use the new credentials.

        :raises TLSUnusable: the files cannot be used. The previous credentials stay in effect.
        """
        try:
            credentials = _Credentials(*self._files)
        except OSError as error:
            raise TLSUnusable(f"can't read {error.filename}: {error.strerror}") from error
        except (SSL.Error, crypto.Error, ValueError) as error:
            raise TLSUnusable(
                "the files in raft.tls_cert_file, tls_key_file and tls_ca_file are invalid or don't match"
            ) from error

        addresses = (self._raft_address,)
        if not credentials.names.matches(self._node_id, addresses):
            raise TLSUnusable(
                f"the certificate in raft.tls_cert_file is for {credentials.names}, so no peer would accept this "
                f"node as {self._node_id}. It must have the subject alternative name "
                f"{expected_names(self._node_id, addresses)}"
            )
        self._credentials = credentials

    @property
    def expires_at(self) -> float:
        """The Unix time at which the node's certificate or that of a CA above it expires, whichever is earliest."""
        return self._credentials.expires_at

    def serverConnectionForTLS(self, _protocol: object) -> SSL.Connection:
        """Create the OpenSSL connection for an incoming connection."""
        return SSL.Connection(self._credentials.context, None)

    def connection_to(self, host: str) -> SSL.Connection:
        """Create the OpenSSL connection for an outgoing connection to ``host``."""
        connection = self.serverConnectionForTLS(None)
        # Some proxies route by SNI, which does not allow IP addresses (RFC 6066, section 3).
        if not isIPAddress(host) and not isIPv6Address(host):
            connection.set_tlsext_host_name(host.encode("ascii"))
        return connection

    def wrap_factory(self, factory: Factory) -> Factory:
        """Wrap a factory so that it accepts TLS connections from peers with a certificate from the CA."""
        return TLSFactory(self, factory, is_client=False)

    def wrap_endpoint(self, endpoint: IStreamClientEndpoint, host: str) -> IStreamClientEndpoint:
        """
        Wrap an endpoint so that it connects over TLS to peers with a certificate from the CA.

        :param host: a host name or an IP address.
        """
        return TLSEndpoint(_ClientConnectionCreator(self, host), endpoint)


@implementer(IOpenSSLClientConnectionCreator)
class _ClientConnectionCreator:
    """A creator of client connections that uses the current credentials for each attempt."""

    def __init__(self, tls: PeerTLS, host: str) -> None:
        self._tls = tls
        self._host = host

    def clientConnectionForTLS(self, _protocol: object) -> SSL.Connection:
        return self._tls.connection_to(self._host)
