"""Early warnings about the expiry of certificates that this node depends on."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from prometheus_client import CollectorRegistry, Gauge
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

_DAY_SECONDS = 86400.0
_WARNING_DAYS = 30


@dataclass(frozen=True, kw_only=True)
class CertificateKind:
    """
    The log event, metric and warning text for one kind of certificate.

    :param metric: the name of the gauge that holds the expiry time, in seconds since the Unix epoch.
    :param subject: a phrase that identifies the certificate by its setting.
    :param consequence: a phrase that describes the effect of its expiry.
    """

    event: str
    metric: str
    subject: str
    consequence: str


RAFT = CertificateKind(
    event="raft_certificate_expires",
    metric="callfs_raft_certificate_expiry_timestamp_seconds",
    subject="the certificate in raft.tls_cert_file or its CA certificate",
    consequence="other nodes reject this node after that date",
)
SERVER = CertificateKind(
    event="certificate_expires",
    metric="callfs_server_certificate_expiry_timestamp_seconds",
    subject="the certificate in server.cert_file or one in its chain",
    consequence="clients reject it after that date",
)
PEERS = CertificateKind(
    event="peer_authority_expires",
    metric="callfs_peer_authority_expiry_timestamp_seconds",
    subject="the CA certificate in backend.internal_proxy_ca_file",
    consequence="this node can't reach other nodes after that date",
)


class CertificateWatch:
    """
    A daily check of a certificate's expiry time, which is also exported as a metric.

    :param expires_at: returns the expiry time in seconds since the Unix epoch.
    :param reactor: schedules the daily check.
    :param seconds: the wall clock, in seconds since the Unix epoch.
    """

    _log = Logger()

    def __init__(
        self,
        kind: CertificateKind,
        expires_at: Callable[[], float],
        registry: CollectorRegistry,
        reactor: Any,
        seconds: Callable[[], float] = time.time,
    ) -> None:
        self._daily = LoopingCall(self._check)
        self._daily.clock = reactor
        self._kind = kind
        self._expires_at = expires_at
        self._seconds = seconds
        description = f"Unix time at which {kind.subject} expires."
        Gauge(kind.metric, description, registry=registry).set_function(expires_at)

    def start(self) -> None:
        """Check now, and then once a day."""
        self._daily.start(_DAY_SECONDS)

    def stop(self) -> None:
        """Stop checking."""
        if self._daily.running:
            self._daily.stop()

    def _check(self) -> None:
        expires_at = self._expires_at()
        remaining_days = (expires_at - self._seconds()) / _DAY_SECONDS
        if remaining_days > _WARNING_DAYS:
            return
        self._log.warn(
            "{what} {expires} on {date}: {consequence}. Install a new one, and reload the configuration (SIGHUP)",
            event=self._kind.event,
            what=self._kind.subject,
            consequence=self._kind.consequence,
            expires="expires" if remaining_days > 0 else "expired",
            date=datetime.fromtimestamp(expires_at, UTC).date().isoformat(),
        )
