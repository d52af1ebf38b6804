"""Management of a node's certificates: loading at startup and on SIGHUP, and expiry warnings."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from prometheus_client import CollectorRegistry
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from callfs.backends.peer.tls import ca_expires_at
from callfs.cluster.transport.tls import PeerTLS
from callfs.config.schema import Config
from callfs.daemon.storage import PeerClients
from callfs.daemon.tls.acme_renewal import AcmeRenewal
from callfs.daemon.tls.acme_tls import AcmeTLS
from callfs.daemon.tls.certificate_watch import PEERS, SERVER, CertificateWatch
from callfs.daemon.tls.server_tls import ServerTLS
from callfs.errors import StartupError
from callfs.web.server.http.tls_negotiator import HTTP_1, HTTP_2

_RETRY_SECONDS = 60.0

_log = Logger()


class Certificates:
    """
    The certificates of a node. The expiry of the Raft certificates is monitored by the Raft membership instead.

    :ivar server: the certificate presented to clients, or ``None`` if the server uses plain HTTP.
    :ivar for_peers: the certificate presented at ``instance_discovery.listen_addr``, if that is set.
    :ivar renewal: the job of automatic HTTPS, if that is enabled. Only the main process starts it.
    :param peer_clients: the clients that verify other nodes' certificates.
    :param raft: the Raft certificates, if any.
    :raises StartupError: the server certificate is unusable.
    """

    def __init__(
        self,
        config: Config,
        peer_clients: PeerClients,
        raft: PeerTLS | None,
        registry: CollectorRegistry,
        reactor: Any,
    ) -> None:
        self.server = _server_tls(config)
        files = _peer_files(config)
        self.for_peers = None if files is None else ServerTLS(*files, (HTTP_2, HTTP_1))
        self.renewal = AcmeRenewal(config, reactor, registry) if config.server.acme_domains else None
        self._peer_clients = peer_clients
        self._raft = raft
        self._ca_expires_at = 0.0
        self._retry = LoopingCall(self._retry_acme)
        self._retry.clock = reactor
        self._on_retry: Callable[[], None] = lambda: None
        self._watches = []
        if self.server is not None and self.renewal is None:
            server = self.server
            self._watches.append(CertificateWatch(SERVER, lambda: server.expires_at, registry, reactor))
        if config.backend.internal_proxy_ca_file is not None:
            self._watches.append(CertificateWatch(PEERS, lambda: self._ca_expires_at, registry, reactor))

    def start(self, config: Config) -> None:
        """
        Configure the verification of other nodes and start monitoring expiry times.

        :raises StartupError: ``backend.internal_proxy_ca_file`` is unusable.
        """
        try:
            self._verify_peers(config)
        except OSError as error:
            raise StartupError(
                f"backend.internal_proxy_ca_file can't be read: {error.filename}: {error.strerror}"
            ) from error
        self._warn_if_key_readable()
        for watch in self._watches:
            watch.start()

    def load_acme(self, is_worker: bool, on_retry: Callable[[], None]) -> None:
        """
        Load the certificates of automatic HTTPS, if that is enabled. The main process needs the data directory.

        :param on_retry: called after a failed load has been repeated, which can change :meth:`transport_security`.
        :raises StartupError: their directory is unusable.
        """
        if isinstance(self.server, AcmeTLS) and self.renewal is not None:
            if not is_worker:
                self.renewal.load()
                self.server.create()
            self._on_retry = on_retry
            self._load_acme()

    def _load_acme(self) -> None:
        """Load the certificates, and repeat that until it succeeds. The next renewal may be months away."""
        errors = self.server.load() if isinstance(self.server, AcmeTLS) else []
        for error in errors:
            _log_reload_failure(error)
        if errors and not self._retry.running:
            self._retry.start(_RETRY_SECONDS, now=False)
        elif not errors and self._retry.running:
            self._retry.stop()

    def _retry_acme(self) -> None:
        self._load_acme()
        self._on_retry()

    def transport_security(self, config: Config) -> str:
        """Return the HSTS value. It is empty with a temporary certificate, which browsers could not override."""
        return "" if isinstance(self.server, AcmeTLS) and self.server.is_temporary else config.server.hsts

    def stop(self) -> None:
        """Stop monitoring expiry times and repeating a failed load."""
        if self._retry.running:
            self._retry.stop()
        for watch in self._watches:
            watch.stop()

    def reload(self, config: Config) -> None:
        """Reload all certificate files. If one is unusable, its previous content stays in effect."""
        self._try_reload(lambda: self._verify_peers(config))
        if self._raft is not None:
            self._try_reload(self._raft.reload)
        if self.for_peers is not None and (files := _peer_files(config)) is not None:
            self._try_reload(partial(self.for_peers.reload, *files))
        self._try_reload(self._load_acme)
        cert_file, key_file = config.server.cert_file, config.server.key_file
        if self.server is not None and cert_file is not None and key_file is not None:
            server = self.server
            self._try_reload(lambda: server.reload(cert_file, key_file))
            self._warn_if_key_readable()

    def _try_reload(self, step: Callable[[], None]) -> None:
        try:
            step()
        except (StartupError, OSError) as error:
            _log_reload_failure(error)

    def _verify_peers(self, config: Config) -> None:
        self._peer_clients.configure_tls(config)
        if config.backend.internal_proxy_ca_file is not None:
            self._ca_expires_at = ca_expires_at(config.backend.internal_proxy_ca_file)

    def _warn_if_key_readable(self) -> None:
        if self.server is not None and (warning := self.server.readable_key_warning()):
            _log.warn("{warning}", event="readable_key", warning=warning)


def _log_reload_failure(error: Exception) -> None:
    _log.error(
        "certificates can't be reloaded, keeping the old ones: {reason}", event="reload_failed", reason=str(error)
    )


def _peer_files(config: Config) -> tuple[Path, Path] | None:
    raft = config.raft
    if config.instance_discovery.listen_addr is None or raft.tls_cert_file is None or raft.tls_key_file is None:
        return None
    return raft.tls_cert_file, raft.tls_key_file


def _server_tls(config: Config) -> ServerTLS | None:
    server = config.server
    if server.acme_domains:
        return AcmeTLS(config, (HTTP_2, HTTP_1))
    if not config.tls or server.cert_file is None or server.key_file is None:
        return None
    return ServerTLS(server.cert_file, server.key_file, (HTTP_2, HTTP_1))
