"""
The certificates of a node with automatic HTTPS.

Besides the certificate from the CA, the node has a self-signed one that is valid at all times. All clients get it
until the CA has issued the first. Local commands always get it, by asking for :data:`LOCAL_SERVER_NAME`, so they
also work during a renewal, with a wrong clock, and after the issued certificate has expired.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from OpenSSL import SSL

from callfs.config.schema import Config
from callfs.daemon.tls.server_tls import Credentials, ServerTLS, UnusableCertificate
from callfs.errors import StartupError
from callfs.jobs.health.acme import ISSUED_FILE
from callfs.quick_healthcheck import LOCAL_SERVER_NAME
from callfs.runtime.certificates import certificate_pem, generate_key, key_pem, self_signed_certificate
from callfs.runtime.durable_files import make_directories, replace_durably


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
        self._names = config.server.acme_domains
        self._local: Credentials | None = None
        self._local_file = config.local_cert_file
        self._key_file = config.acme_path / ISSUED_FILE

    def create(self) -> None:
        """
        Create the directory and the self-signed certificate if necessary.

        :raises StartupError: the certificate cannot be stored.
        """
        if not self._has_local():
            key = generate_key()
            pem = key_pem(key) + certificate_pem(self_signed_certificate(key, self._names, None))
            try:
                make_directories(self._local_file.parent)
                replace_durably(self._local_file, pem.encode())
            except OSError as error:
                raise StartupError(
                    f"server.acme_domains needs to write {self._local_file}: {error.strerror}"
                ) from error

    def _has_local(self) -> bool:
        with suppress(UnusableCertificate, x509.ExtensionNotFound):
            found = self._read(self._local_file).chain[0]
            names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            return tuple(names.get_values_for_type(x509.DNSName)) == self._names
        return False

    def _read(self, path: Path) -> Credentials:
        try:
            return Credentials(path, path, self._protocols)
        except UnusableCertificate as error:  # its message names settings that this node does not have
            cause = error.__cause__
            reason = cause.strerror if isinstance(cause, OSError) else "the file is damaged"
            raise UnusableCertificate(f"server.acme_domains needs to read {path}: {reason}") from cause

    def load(self) -> list[UnusableCertificate]:
        """
        Use the stored certificates for new connections. If one is unusable, its previous version stays.

        :return: the errors of the unusable certificates.
        :raises UnusableCertificate: the self-signed certificate is unusable and has no previous version.
        """
        errors = []
        try:
            self._local = self._read(self._local_file)
        except UnusableCertificate as error:
            if self._local is None:
                raise
            errors.append(error)
        if self.is_temporary:
            self._credentials = self._local
        try:
            issued = self._read(self._key_file)
        except UnusableCertificate as error:
            if not (self.is_temporary and isinstance(error.__cause__, FileNotFoundError)):
                errors.append(error)
        else:
            issued.context.set_tlsext_servername_callback(self._select)
            self._credentials, self.is_temporary = issued, False
        return errors

    def _select(self, connection: SSL.Connection) -> None:
        if self._local is not None and connection.get_servername() == LOCAL_SERVER_NAME.encode():
            connection.set_context(self._local.context)
