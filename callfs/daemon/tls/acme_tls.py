"""
The certificates of a node with automatic HTTPS.

Besides the certificate from the CA, the node has a long-lived self-signed one. All clients get it until the CA has
issued the first. Local commands always get it, by asking for :data:`LOCAL_SERVER_NAME`, so they also work during a
renewal and after the issued certificate has expired.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from OpenSSL import SSL

from callfs.config.schema import Config
from callfs.daemon.tls.server_tls import Credentials, ServerTLS, UnusableCertificate
from callfs.errors import StartupError
from callfs.jobs.health.acme import ISSUED_FILE
from callfs.quick_healthcheck import LOCAL_SERVER_NAME
from callfs.runtime.durable_files import make_directories, replace_durably

_LOCAL_LIFETIME = timedelta(days=20 * 365)


def new_key() -> bytes:
    """Generate a private key in PEM format."""
    return _key_pem(ec.generate_private_key(ec.SECP256R1()))


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _self_signed(names: x509.SubjectAlternativeName) -> bytes:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "CallFS temporary certificate")])
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now - timedelta(days=1), now + _LOCAL_LIFETIME
    )
    return _key_pem(key) + builder.add_extension(names, False).sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


class AcmeTLS(ServerTLS):
    """
    The certificates in ``Config.acme_path``. They are unavailable until :meth:`load` has been called.

    :ivar is_temporary: whether the self-signed certificate stands in for one from the CA.
    """

    def __init__(self, config: Config, protocols: Sequence[bytes]) -> None:
        assert config.acme_path is not None
        assert config.local_cert_file is not None
        self.is_temporary = True
        self._protocols = protocols
        self._names = x509.SubjectAlternativeName(map(x509.DNSName, config.server.acme_domains))
        self._local_file = config.local_cert_file
        self._key_file = config.acme_path / ISSUED_FILE

    def create(self) -> None:
        """
        Create the directory and the self-signed certificate if necessary.

        :raises StartupError: the certificate cannot be stored.
        """
        if not self._has_local():
            try:
                make_directories(self._local_file.parent)
                replace_durably(self._local_file, _self_signed(self._names))
            except OSError as error:
                raise StartupError(
                    f"server.acme_domains needs to write {self._local_file}: {error.strerror}"
                ) from error

    def _has_local(self) -> bool:
        with suppress(UnusableCertificate, x509.ExtensionNotFound):
            found = self._read(self._local_file).chain[0]
            names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            return (
                names == self._names and found.not_valid_before_utc < datetime.now(UTC) < found.not_valid_after_utc
            )
        return False

    def _read(self, path: Path) -> Credentials:
        return Credentials(path, path, self._protocols)

    def load(self) -> None:
        """
        Use the stored certificates for new connections. If the issued one is unusable, the previous one stays.

        :raises UnusableCertificate: the self-signed certificate is unusable.
        """
        local = self._read(self._local_file)

        def select(connection: SSL.Connection) -> None:
            if connection.get_servername() == LOCAL_SERVER_NAME.encode():
                connection.set_context(local.context)

        try:
            issued = self._read(self._key_file)
        except UnusableCertificate:
            if self.is_temporary:
                self._credentials = local
        else:
            issued.context.set_tlsext_servername_callback(select)
            self._credentials, self.is_temporary = issued, False
