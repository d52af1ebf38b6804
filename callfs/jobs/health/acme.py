"""
The state of automatic HTTPS: its files in ``Config.acme_path``, its schedule, and its finding.

Only the daemon's main process writes the files. Commands read them while the daemon is down. Times are in seconds
since the Unix epoch.
"""

import base64
from contextlib import suppress
from datetime import UTC, datetime
from enum import StrEnum

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from callfs.config.schema import Config
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

ISSUED_FILE = "server.pem"
"""A line with the :class:`Request`, then the key and the chain. They share a file so that they cannot mismatch."""
ATTEMPTS_FILE = "attempts.json"
RENEWAL_FILE = "renewal.json"

_SUBJECT = about(Kind.ACME)
_FIRST_DELAY_SECONDS = 120.0
"""Doubling this stays within Let's Encrypt's limit of five failed validations per hour."""
_MAX_DELAY_SECONDS = 12 * 3600.0


class Reason(StrEnum):
    """The cause of a failure. The values are published in ``/v1/status``."""

    LISTEN = "listen"
    DNS = "dns"
    CONNECTION = "connection"
    WRONG_SERVER = "wrong_server"
    RATE_LIMIT = "rate_limit"
    CA_UNREACHABLE = "ca_unreachable"
    OTHER = "other"


_EXPLANATIONS = {
    Reason.LISTEN: ("the port for the CA's challenges is not available", "free the port"),
    Reason.DNS: ("the name does not resolve", "point the name's A or AAAA record to this machine"),
    Reason.CONNECTION: (
        "the CA cannot reach port 80",
        "check the name's A and AAAA records, and open or forward port 80 to server.acme_listen_addr",
    ),
    Reason.WRONG_SERVER: (
        "another server answers on port 80",
        "check the name's A and AAAA records, and forward port 80 to server.acme_listen_addr",
    ),
    Reason.RATE_LIMIT: ("the CA's rate limit was reached", "wait for the next attempt"),
    Reason.CA_UNREACHABLE: (
        "the CA is not available",
        "check this machine's network, server.acme_directory_url and server.acme_ca_file",
    ),
    Reason.OTHER: ("the order failed", "correct the cause"),
}
"""The summary and the next step for each reason."""


class OrderFailed(Exception):
    """An order failed. ``retry_after_seconds`` is the minimum delay, such as the CA's, or 0."""

    def __init__(self, reason: Reason, detail: str, retry_after_seconds: float) -> None:
        super().__init__(detail)
        self.reason = reason
        self.retry_after_seconds = retry_after_seconds


class Request(msgspec.Struct, frozen=True):
    """The settings that determine a certificate. If they change, a new one is ordered."""

    directory_url: str
    domains: frozenset[str]

    @classmethod
    def of(cls, config: Config) -> Request:
        """Return the request of a configuration."""
        return cls(config.server.acme_directory_url, frozenset(config.server.acme_domains))


class RenewalInfo(msgspec.Struct, frozen=True):
    """
    The CA's advice on when to renew one certificate (ARI, RFC 9773).

    :param window: the start and the end of the last valid suggestion, if there was one.
    :param chosen_at: a random time in the window. It changes only with the window.
    :param not_before: a limit for a new certificate, so that a CA that always says "now" causes no loop of orders.
    """

    certificate_id: str
    window: tuple[float, float] | None = None
    chosen_at: float = 0.0
    not_before: float = 0.0
    checked_at: float = 0.0
    next_check_at: float = 0.0


class Issued(msgspec.Struct, frozen=True):
    """A certificate from the CA. ``renewal`` is ``None`` if it lacks the identifier that ARI needs."""

    request: Request
    starts_at: float
    expires_at: float
    renewal: RenewalInfo | None = None

    @property
    def renews_at(self) -> float:
        """The time that the CA suggests, or else the time after two thirds of the lifetime."""
        lifetime = self.expires_at - self.starts_at
        if self.renewal is None or self.renewal.window is None:
            return self.expires_at - lifetime / 3
        latest = self.expires_at - lifetime / 6  # a failure must be reported while there is time to act
        return min(max(self.renewal.chosen_at, self.renewal.not_before), latest)

    def is_check_due(self, now: float) -> bool:
        """Return whether to ask the CA when to renew. A check in the future is from a wrong clock."""
        if self.renewal is None or now >= self.renews_at:
            return False
        return not self.renewal.checked_at <= now < self.renewal.next_check_at


class Failure(msgspec.Struct, frozen=True):
    """A failed attempt. ``detail`` is the message of the CA or of the system."""

    reason: Reason
    detail: str
    at: float


class Attempts(msgspec.Struct, frozen=True):
    """
    The orders since the last success. An order counts when it starts, so that a restart loop also backs off.

    :param settings: the ACME settings of these orders. Other settings start without a delay.
    :param next_at: the earliest time of the next order.
    :param listen_failure: why the node is not listening for challenges. It orders nothing meanwhile.
    """

    settings: str
    count: int = 0
    started_at: float = 0.0
    next_at: float = 0.0
    failure: Failure | None = None
    listen_failure: Failure | None = None


class AcmeState(msgspec.Struct, frozen=True):
    """
    The certificate and the orders of a node.

    :param issued: the certificate that the node presents, or ``None`` if that is the temporary one.
    """

    request: Request
    issued: Issued | None
    attempts: Attempts
    is_ordering: bool = False

    @property
    def current(self) -> Issued | None:
        """The certificate, unless it is for other names or from another CA."""
        return self.issued if self.issued is not None and self.issued.request == self.request else None

    @property
    def failure(self) -> Failure | None:
        """The problem that currently prevents a new certificate."""
        return self.attempts.listen_failure or self.attempts.failure

    def attempts_at(self, now: float) -> Attempts:
        """Return the attempts without those that a crash or a wrong clock left although no order is due."""
        if self.current is None or self.current.renews_at <= now:
            return self.attempts
        return Attempts(self.attempts.settings, listen_failure=self.attempts.listen_failure)

    def next_order_at(self, now: float) -> float:
        """Return when the next order is due. A delay that began in the future is from a wrong clock."""
        delayed_until = self.attempts.next_at if self.attempts.started_at <= now else 0.0
        return max(now, delayed_until, 0.0 if self.current is None else self.current.renews_at)

    def delay_seconds(self, count: int) -> float:
        """Return the delay after ``count`` failed orders. A short-lived certificate gets ten tries in time."""
        limit = _MAX_DELAY_SECONDS
        if self.current is not None:
            limit = min(limit, max(1.0, (self.current.expires_at - self.current.renews_at) / 10))
        return min(limit, _FIRST_DELAY_SECONDS * 2.0 ** min(count - 1, 30))


def parse_issued(data: bytes) -> Issued:
    """
    Parse the content of :data:`ISSUED_FILE`.

    :raises ValueError: the content is damaged, or the certificate is for another key.
    """
    leaf = x509.load_pem_x509_certificates(data)[0]
    if leaf.public_key() != load_pem_private_key(data, None).public_key():
        raise ValueError("the certificate is for another key")
    request = msgspec.json.decode(data.partition(b"\n")[0], type=Request)
    renewal = RenewalInfo(name) if (name := certificate_id(leaf)) else None
    return Issued(request, leaf.not_valid_before_utc.timestamp(), leaf.not_valid_after_utc.timestamp(), renewal)


def certificate_id(leaf: x509.Certificate) -> str | None:
    """Return a certificate's identifier as in RFC 9773, section 4.1, if it has one."""
    with suppress(x509.ExtensionNotFound):
        if authority := leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier:
            serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
            return ".".join(base64.urlsafe_b64encode(each, padded=False).decode() for each in (authority, serial))
    return None


def read_state(config: Config) -> AcmeState:
    """
    Read the state. A missing or damaged file counts as empty. This call blocks.

    :raises OSError: a file exists but cannot be read.
    """
    assert config.acme_path is not None
    settings = repr([(key, value) for key, value in config.items() if key.startswith("server.acme_")])
    issued, attempts = None, Attempts(settings)
    with suppress(FileNotFoundError, ValueError, msgspec.MsgspecError):
        issued = parse_issued((config.acme_path / ISSUED_FILE).read_bytes())
        renewal = msgspec.json.decode((config.acme_path / RENEWAL_FILE).read_bytes(), type=RenewalInfo)
        if issued.renewal is not None and issued.renewal.certificate_id == renewal.certificate_id:
            issued = msgspec.structs.replace(issued, renewal=renewal)
    with suppress(FileNotFoundError, ValueError, msgspec.MsgspecError):
        stored = msgspec.json.decode((config.acme_path / ATTEMPTS_FILE).read_bytes(), type=Attempts)
        attempts = stored if stored.settings == settings else attempts
    return AcmeState(Request.of(config), issued, attempts)


def check_acme(config: Config, now: float, state: AcmeState | None) -> Finding:
    """Return the finding of automatic HTTPS. Without the daemon's ``state``, this call reads the files."""
    if config.server.trial:
        return Finding(Code.OK, _SUBJECT, "a trial neither orders nor renews a certificate")
    try:
        return describe(state or read_state(config), now)
    except OSError as error:
        step = "run the command as root or as the daemon's user"
        return Finding(
            Code.NOT_CHECKED, _SUBJECT, f"not checked: {error}", step, Verdict.UNKNOWN, variant="acme_state"
        )


def failure_text(failure: Failure) -> str:
    """Return the cause of a failure in plain words."""
    return f"{_EXPLANATIONS[failure.reason][0]} ({failure.detail})"


def describe(state: AcmeState, now: float) -> Finding:
    """Return the finding for a state."""
    state = msgspec.structs.replace(state, attempts=state.attempts_at(now))
    issued, failure, next_at = state.issued, state.failure, state.next_order_at(now)
    is_listening = state.attempts.listen_failure is None
    is_valid = state.current is not None and now < state.current.expires_at
    details = {
        "state": "failed" if failure else "valid" if is_valid else "pending",
        "reason": None if failure is None else failure.reason.value,
        "failed_at": None if failure is None else _rfc3339(failure.at),
        "expires_at": None if issued is None else _rfc3339(issued.expires_at),
        "next_attempt_at": None if state.is_ordering else _rfc3339(next_at if is_listening else now + 60),
    }
    if issued is None:
        served = "clients get a temporary self-signed certificate"
    else:
        verb = "expires" if now < issued.expires_at else "expired"
        served = f"the {'' if state.current else 'previous '}certificate {verb} at {_time(issued.expires_at)}"
    if failure is None and is_valid:
        return Finding(Code.OK, _SUBJECT, f"{served} and is renewed automatically", details=details)
    attempt = f"the next attempt is at {_time(next_at)}" if is_listening else "the node tries again every minute"
    attempt = "an order is in progress" if state.is_ordering else attempt
    if failure is None:
        text = f"waiting for a certificate from the CA; {served}; {attempt}"
        return Finding(
            Code.ACME_PENDING, _SUBJECT, text, "check again in a minute", Verdict.NEEDS_ATTENTION, details=details
        )
    step = _EXPLANATIONS[failure.reason][1]
    error = f"cannot get a certificate: {failure_text(failure)}"
    details |= {"error": error, "remedy": step}
    if failure.reason is not Reason.RATE_LIMIT:
        step += ", then run systemctl reload callfs to try again at once"
    text = f"{error}; {served}; {attempt}"
    return Finding(
        Code.ACME_FAILED,
        _SUBJECT,
        text,
        step,
        Verdict.NEEDS_ATTENTION,
        alarm="certificate",
        details=details,
        variant=failure.reason.value,
    )


def _time(at: float) -> str:
    return time_text(int(at * 1e6))


def _rfc3339(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
