"""Loading of the server certificate and key, and creation of the TLS state for each connection."""

import codecs
import re
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator
from zope.interface import implementer

from callfs.errors import StartupError
from callfs.migrations.config import convert_encoding
from callfs.runtime.tls_records import encrypt_whole_buffers
from callfs.web.server.http.tls_negotiator import HTTP_1

_CIPHERS = b"ECDHE+AESGCM:ECDHE+CHACHA20"
"""Only ciphers with forward secrecy and authenticated encryption, as HTTP/2 requires (RFC 9113, section 9.2.2)."""

_PRIORITIZE_CHACHA = 1 << 21
"""
``SSL_OP_PRIORITIZE_CHACHA``, which pyOpenSSL does not export. A client that lists ChaCha20 first gets it, because
that client probably lacks AES instructions.
"""

_PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class UnusableCertificate(StartupError):
    """``server.cert_file`` or ``server.key_file`` is unusable. The message is written for the operator."""


class Credentials:
    """A certificate chain and its private key, loaded together."""

    def __init__(self, cert_file: Path, key_file: Path, protocols: Sequence[bytes]) -> None:
        chain = self.chain = _certificates(cert_file)
        key = self.key = _private_key(key_file)
        certificate = chain[0]
        if _public_bytes(certificate.public_key()) != _public_bytes(key.public_key()):
            raise UnusableCertificate(
                f"the key in server.key_file ({key_file}) does not match the certificate in server.cert_file "
                f"({cert_file}); the server's own certificate must come first in that file"
            )
        self.expires_at = min(each.not_valid_after_utc for each in chain).timestamp()
        try:
            self.context = _context(chain, key, protocols)
            self.http_1_context = _context(chain, key, [HTTP_1])
        except (SSL.Error, TypeError) as error:
            raise UnusableCertificate(f"OpenSSL rejected the certificate in {cert_file}: {error}") from error


def _context(chain: Sequence[x509.Certificate], key: PrivateKeyTypes, protocols: Sequence[bytes]) -> SSL.Context:
    def select_protocol(_connection: SSL.Connection, offered: list[bytes]) -> Any:
        return next((each for each in protocols if each in offered), SSL.NO_OVERLAPPING_PROTOCOLS)

    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    context.set_min_proto_version(SSL.TLS1_2_VERSION)
    _select_ciphers(context)
    context.set_options(SSL.OP_NO_COMPRESSION | SSL.OP_NO_RENEGOTIATION | SSL.OP_NO_TICKET)
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    encrypt_whole_buffers(context)
    context.set_alpn_select_callback(select_protocol)
    context.use_certificate(chain[0])
    for intermediate in chain[1:]:
        context.add_extra_chain_cert(intermediate)
    context.use_privatekey(key)  # type: ignore[arg-type]
    context.check_privatekey()
    return context


def _select_ciphers(context: SSL.Context) -> None:
    """Enable the ciphers that both CallFS and OpenSSL's configuration allow, with AES-128-GCM first."""
    allowed, acceptable = _enabled_ciphers(), _enabled_ciphers(_CIPHERS)
    names = [name for name in allowed if name in acceptable]
    names.sort(key=lambda name: "AES_128_GCM" not in name and "AES128-GCM" not in name)
    context.set_tls13_ciphersuites(":".join(name for name in names if name.startswith("TLS_")).encode())
    if tls_1_2 := [name for name in names if not name.startswith("TLS_")]:
        context.set_cipher_list(":".join(tls_1_2).encode())
    else:
        context.set_min_proto_version(SSL.TLS1_3_VERSION)  # OpenSSL refuses an empty list
    context.set_options(SSL.OP_CIPHER_SERVER_PREFERENCE | _PRIORITIZE_CHACHA)


def _enabled_ciphers(tls_1_2: bytes | None = None) -> list[str]:
    """Return the ciphers of OpenSSL's configuration, optionally with another selection for TLS 1.2."""
    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    if tls_1_2 is not None:
        context.set_cipher_list(tls_1_2)
    return SSL.Connection(context, None).get_cipher_list()


def _read(path: Path, setting: str) -> bytes:
    try:
        return convert_encoding(path.read_bytes()).removeprefix(codecs.BOM_UTF8)
    except OSError as error:
        raise UnusableCertificate(f"{setting} can't be read: {path}: {error.strerror}") from error


def _certificates(path: Path) -> list[x509.Certificate]:
    blocks = _PEM_CERTIFICATE.findall(_read(path, "server.cert_file"))
    try:
        chain = [x509.load_pem_x509_certificate(block) for block in blocks]
    except ValueError:
        chain = []
    if not chain:
        raise UnusableCertificate(f"server.cert_file ({path}) has no usable certificate: it should be a PEM file")
    return chain


def _private_key(path: Path) -> PrivateKeyTypes:
    try:
        return serialization.load_pem_private_key(_read(path, "server.key_file"), None)
    except TypeError:
        reason = "is protected by a passphrase, which can't be entered at startup: store the key without one"
    except ValueError:
        reason = "has no usable private key: it should be a PEM file"
    raise UnusableCertificate(f"server.key_file ({path}) {reason}")


def _public_bytes(key: object) -> bytes:
    encoded: bytes = key.public_bytes(  # type: ignore[attr-defined]
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return encoded


@implementer(IOpenSSLServerConnectionCreator)
class ServerTLS:
    """
    The certificate that the server presents to clients.

    :param cert_file: a PEM file with the node's certificate followed by any intermediate certificates.
    :param key_file: a PEM file with the private key, without a passphrase.
    :param protocols: the ALPN protocols, in order of preference.
    :raises UnusableCertificate: the files are unusable.
    """

    def __init__(self, cert_file: Path, key_file: Path, protocols: Sequence[bytes]) -> None:
        self._protocols = protocols
        self.reload(cert_file, key_file)

    def reload(self, cert_file: Path, key_file: Path) -> None:
        """
        Use these files for new connections. Open connections are not affected.

        :raises UnusableCertificate: the files are unusable. The previous certificate stays in effect.
        """
        self._credentials = Credentials(cert_file, key_file, self._protocols)
        self._key_file = key_file

    @property
    def expires_at(self) -> float:
        """The earliest expiry time in the certificate chain, in seconds since the Unix epoch."""
        return self._credentials.expires_at

    def readable_key_warning(self) -> str:
        """Return a warning if the private key is world-readable, or an empty string if it is not or is missing."""
        try:
            mode = self._key_file.stat().st_mode
        except OSError:
            return ""
        if not mode & stat.S_IROTH:
            return ""
        return (
            f"every user of this machine can read the private key {self._key_file} and use it to impersonate this "
            f"server: run chmod o-r {self._key_file}"
        )

    @property
    def credentials(self) -> Credentials:
        """The certificate and key, for HTTP/3, which has its own TLS implementation."""
        return self._credentials

    def serverConnectionForTLS(self, _protocol: object) -> SSL.Connection:
        """Create the TLS state for a connection."""
        return SSL.Connection(self._credentials.context, None)


@implementer(IOpenSSLServerConnectionCreator)
class HTTP1TLS:
    """The current certificate of a :class:`ServerTLS`, for a port that does not offer HTTP/2."""

    def __init__(self, server: ServerTLS) -> None:
        self._server = server

    def serverConnectionForTLS(self, _protocol: object) -> SSL.Connection:
        """Create the TLS state for a connection."""
        return SSL.Connection(self._server.credentials.http_1_context, None)
