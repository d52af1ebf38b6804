"""
Automatic HTTPS in the main process: listens for challenges, and orders a certificate whenever one is due.

The node asks the CA at least daily when to renew, and so replaces a certificate that is about to be revoked. It
never uses an HTTP proxy. A process that cannot read a new certificate keeps the old one, and retries every minute.

Whatever the CA advises, renewal starts within five sixths of the lifetime. The delay after a failed order doubles
from two minutes to 12 hours, or less for a short-lived certificate, and outlasts a restart.
"""

import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, Gauge
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger

from callfs.config.schema import Config
from callfs.errors import StartupError
from callfs.jobs.health.acme import (
    ATTEMPTS_FILE,
    ISSUED_FILE,
    RENEWAL_FILE,
    AcmeState,
    Attempts,
    Failure,
    Issued,
    OrderFailed,
    Reason,
    RenewalInfo,
    failure_text,
    parse_issued,
    read_state,
)
from callfs.runtime.certificates import generate_key, key_pem
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.threads import WorkerThread
lazy from callfs.daemon.tls.acme_order import order, renewal_window

_ACCOUNT_FILE = "account.key"
_CHECK_SECONDS = 60.0
"""The longest wait. Timers use the monotonic clock, which ignores a suspended machine and a corrected clock."""
_WRONG_CLOCK_DELAY_SECONDS = 2 * 86400.0
"""The delay after a certificate that is already due. Let's Encrypt issues five per week for the same names."""
_MAX_DETAIL_LENGTH = 500
_ASK_SECONDS = 6 * 3600.0
"""The interval of requests for renewal information, unless the CA names one."""
_MAX_ASK_SECONDS = 86400.0

_log = Logger()


class AcmeRenewal:
    """
    The job that keeps the certificate of ``server.acme_domains`` current.

    Blocking work runs in a daemon thread, which a shutdown abandons. That is as safe as a crash.

    :ivar state: the state, or ``None`` until :meth:`load` has been called. It shows a new certificate only once all
        processes present it.
    """

    def __init__(self, config: Config, reactor: Any, registry: CollectorRegistry) -> None:
        assert config.acme_path is not None
        self.state: AcmeState | None = None
        self._config = config
        self._directory = config.acme_path
        self._reactor = reactor
        self._thread = WorkerThread("callfs-acme", reactor)
        self._answers: dict[str, str] = {}
        self._wake = Signal()
        self._is_retry_due = False
        self._running: Deferred[None] | None = None
        self._expiry = Gauge(
            "callfs_acme_certificate_expiry_timestamp_seconds",
            "Unix time at which the certificate from the ACME CA expires, or 0 before the first one.",
            registry=registry,
        )
        self._failing = Gauge(
            "callfs_acme_failing", "1 if the node cannot get a certificate from the ACME CA.", registry=registry
        )

    def answer(self, token: bytes) -> Deferred[bytes]:
        """Return the response to a challenge of the current order, or nothing."""
        return succeed(self._answers.get(token.decode("latin-1"), "").encode())

    def load(self) -> None:
        """
        Read the stored state.

        :raises StartupError: it is unreadable.
        """
        try:
            self._set(read_state(self._config))
        except OSError as error:
            raise StartupError(f"server.acme_domains needs to read {error.filename}: {error.strerror}") from error

    def start(self, listen: Callable[[], Awaitable[None]], switch: Callable[[], Awaitable[None]]) -> None:
        """
        Start the job.

        :param listen: opens the port for challenges, or raises :class:`StartupError`.
        :param switch: makes all processes load the stored certificate.
        """
        self._running = Deferred.fromCoroutine(self._run(listen, switch))
        self._running.addErrback(lambda failure: failure.trap(CancelledError))

    def retry(self) -> None:
        """Skip the delay after a failure."""
        self._is_retry_due = True
        self._wake.fire()

    def stop(self) -> None:
        """Stop the job without waiting for the CA."""
        if self._running is not None:
            self._running.cancel()
        self._thread.stop()

    @property
    def _state(self) -> AcmeState:
        assert self.state is not None
        return self.state

    def _set(self, state: AcmeState) -> None:
        self.state = state
        self._expiry.set(0 if state.issued is None else state.issued.expires_at)
        self._failing.set(state.failure is not None)

    async def _run(self, listen: Callable[[], Awaitable[None]], switch: Callable[[], Awaitable[None]]) -> None:
        while not await self._try_listen(listen):
            await self._sleep(_CHECK_SECONDS)
        while True:
            if self._is_retry_due:
                self._is_retry_due = False
                self._set(replace(self._state, attempts=replace(self._state.attempts, next_at=0.0)))
            now = time.time()
            if (attempts := self._state.attempts_at(now)) != self._state.attempts:
                self._record(attempts)
            if (current := self._state.current) is not None and current.is_check_due(now):
                await self._ask_when_to_renew(current)
            elif (wait_seconds := self._state.next_order_at(now) - now) > 0:
                await self._sleep(min(wait_seconds, _CHECK_SECONDS))
            else:
                await self._attempt(switch)

    async def _ask_when_to_renew(self, issued: Issued) -> None:
        """Update the renewal information. Without a valid answer, the previous schedule stays."""
        assert issued.renewal is not None
        info, window, delay_seconds = issued.renewal, None, None
        try:
            window, delay_seconds = await self._thread.run(self._fetch_window, info)
        except CancelledError:
            raise
        except Exception:  # the renewals must go on
            _log.failure("cannot ask the CA when to renew the certificate", event="renewal_info_failed")
        if delay_seconds is None:
            delay_seconds = _ASK_SECONDS
        now = time.time()
        info = replace(info, checked_at=now, next_check_at=now + min(max(delay_seconds, 60), _MAX_ASK_SECONDS))
        if window is not None and window != info.window:
            info = replace(info, window=window, chosen_at=secrets.SystemRandom().uniform(*window))
        self._set(replace(self._state, issued=replace(issued, renewal=info)))
        with suppress(OSError, StartupError):  # the next start then asks again
            await self._thread.run(replace_durably, self._directory / RENEWAL_FILE, msgspec.json.encode(info))

    def _fetch_window(self, info: RenewalInfo) -> tuple[tuple[float, float] | None, float | None]:
        return renewal_window(self._config.server, info.certificate_id)

    async def _sleep(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await with_timeout(self._wake.wait(), seconds, self._reactor, TimeoutError)

    async def _try_listen(self, listen: Callable[[], Awaitable[None]]) -> bool:
        attempts, failure = self._state.attempts, None
        try:
            await listen()
        except StartupError as error:
            failure = Failure(Reason.LISTEN, str(error), time.time())
            if attempts.listen_failure is None or attempts.listen_failure.detail != failure.detail:
                _log_failure(failure)
        if failure or attempts.listen_failure:
            self._record(replace(attempts, listen_failure=failure))
        return failure is None

    async def _attempt(self, switch: Callable[[], Awaitable[None]]) -> None:
        """Order a certificate, and record the outcome."""
        now, count = time.time(), self._state.attempts.count + 1
        delay_seconds = self._state.delay_seconds(count)
        attempts = replace(self._state.attempts, count=count, started_at=now, next_at=now + delay_seconds)
        self._set(replace(self._state, attempts=attempts, is_ordering=True))
        try:
            # If this write fails, the certificate could not be stored either, so the CA is not contacted.
            await self._thread.run(self._store, attempts)
            issued = await self._thread.run(self._order)
            await switch()
            self._set(replace(self._state, issued=issued))
            if issued.renews_at <= time.time():  # without a delay, orders would follow each other endlessly
                detail = "the new certificate is already due for renewal; check this machine's clock"
                raise OrderFailed(Reason.OTHER, detail, _WRONG_CLOCK_DELAY_SECONDS)
        except CancelledError:
            raise
        except Exception as error:
            detail = " ".join((str(error) or repr(error)).split())[:_MAX_DETAIL_LENGTH]
            reason = Reason.OTHER
            if isinstance(error, OrderFailed):
                reason, delay_seconds = error.reason, max(delay_seconds, error.retry_after_seconds)
            failure = Failure(reason, detail, time.time())
            self._record(replace(attempts, failure=failure, next_at=failure.at + delay_seconds))
            _log_failure(failure)
        else:
            self._record(Attempts(attempts.settings))
            domains = ", ".join(self._config.server.acme_domains)
            _log.info("the CA issued a certificate for {domains}", event="certificate_issued", domains=domains)

    def _record(self, attempts: Attempts) -> None:
        """Publish the attempts, and store them in the background. The next order reports a failing disk."""
        self._set(replace(self._state, attempts=attempts, is_ordering=False))
        with suppress(StartupError):  # there is no thread
            self._thread.run(self._store, attempts).addErrback(lambda failure: failure.trap(OSError))

    def _store(self, attempts: Attempts) -> None:
        replace_durably(self._directory / ATTEMPTS_FILE, msgspec.json.encode(attempts))

    def _order(self) -> Issued:
        """Order a certificate for a new key, and store both. This call blocks."""
        key, replaces = new_key(), None
        # A CA may reject the field with any status, so every second attempt is a plain order.
        is_plain = self._state.attempts.count % 2 == 0
        if not is_plain and (current := self._state.current) is not None and current.renewal is not None:
            replaces = current.renewal.certificate_id
        try:
            chain = order(
                self._config.server, _account_key(self._directory / _ACCOUNT_FILE), key, self._answers, replaces
            )
        finally:
            self._answers.clear()
        data = msgspec.json.encode(self._state.request) + b"\n" + key + chain
        issued = parse_issued(data)
        replace_durably(self._directory / ISSUED_FILE, data)
        if issued.renewal is None:
            return issued
        not_before = time.time() + min(_ASK_SECONDS, (issued.expires_at - issued.starts_at) / 10)
        return replace(issued, renewal=replace(issued.renewal, not_before=not_before))


def new_key() -> bytes:
    """Generate a private key in PEM format."""
    return key_pem(generate_key()).encode()


def _account_key(path: Path) -> bytes:
    """Return the key of the account at the CA. A missing or damaged key is replaced, which costs nothing."""
    try:
        load_pem_private_key(key := path.read_bytes(), None)
    except FileNotFoundError, ValueError:
        replace_durably(path, key := new_key())
    return key


def _log_failure(failure: Failure) -> None:
    _log.error(
        "cannot get a certificate: {cause}",
        event="certificate_order_failed",
        reason=failure.reason.value,
        cause=failure_text(failure),
    )
