"""Sends signed requests to one bucket, and retries transient failures."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from email.utils import parsedate_to_datetime
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime

from callfs.backends.s3.errors import Cause, ForeignReply, S3Closed, S3Fault, S3Refusal, S3Unreachable
from callfs.backends.s3.request import RetryPolicy, S3Address, S3Reply, S3Request
from callfs.backends.s3.settings import S3Settings
from callfs.backends.s3.signing import S3Credentials, signed_headers
from callfs.backends.s3.transport import Answer, S3Transport
from callfs.backends.s3.xml import parse_error, text_of
from callfs.runtime.http.response_body import BodyFailed, ResponseBody
from callfs.runtime.threads import ThreadRunner

_FIRST_PAUSE_SECONDS = 0.1
_LONGEST_PAUSE_SECONDS = 5.0
_SHORTEST_SILENCE_SECONDS = 1.0
_REPLY_BYTES = 16 * 1024 * 1024
_CHECKSUM = "x-amz-checksum"
_CODED_STATUSES = frozenset({400, 401, 404, 405})
"""Statuses for which S3 always includes an error code in the body."""

T = TypeVar("T")


class S3Client:
    """
    A client for one bucket that retries transient failures.

    :param now: returns the current timestamp in microseconds.
    :param clock: the clock used for timeouts and retry delays.
    :param random: returns a random number from 0 to 1, for retry jitter.
    :param on_recovered: called when a request succeeds after S3 was marked unavailable.
    :param credentials: the credentials provider. Defaults to one based on ``settings``.
    :ivar is_unavailable: whether a request exhausted its retries on a transient error, and none has succeeded
        since.
    :ivar on_unavailable: called each time a request exhausts its retries in that way.
    """

    def __init__(
        self,
        settings: S3Settings,
        *,
        reactor: Any,
        jobs: ThreadRunner,
        now: Callable[[], int],
        clock: IReactorTime,
        random: Callable[[], float],
        on_recovered: Callable[[], None],
        credentials: S3Credentials | None = None,
    ) -> None:
        timeout_seconds = settings.timeout_seconds
        self.address = S3Address(settings)
        self.clock = clock
        outage_seconds = 6 * timeout_seconds
        self.read_policy = RetryPolicy(silence_seconds=timeout_seconds, total_seconds=timeout_seconds, attempts=6)
        """The policy for requests that an API client is waiting for."""
        self.resume_policy = RetryPolicy(
            silence_seconds=timeout_seconds, total_seconds=max(outage_seconds, 60), retry_seconds=outage_seconds
        )
        """The policy for resuming a download that has already started."""
        self.write_policy = RetryPolicy(
            silence_seconds=max(timeout_seconds, 30),
            total_seconds=max(outage_seconds, 60),
            retry_seconds=outage_seconds,
        )
        """The policy for requests whose failure would fail an upload."""
        self.assembly_policy = RetryPolicy(
            silence_seconds=max(timeout_seconds, 600), total_seconds=600, retry_seconds=outage_seconds
        )
        """The policy for requests that can take minutes, because the server assembles or copies large objects."""
        check_seconds = min(timeout_seconds, 3)
        self.check_policy = RetryPolicy(silence_seconds=check_seconds, total_seconds=check_seconds, attempts=6)
        """The policy for health checks. A load balancer that has to wait longer considers the node dead."""
        self.cleanup_policy = RetryPolicy(silence_seconds=6, total_seconds=6)
        """
        The policy for cleanup while an API client is waiting. If the cleanup fails, the orphan sweep does it later.
        """
        self._settings = settings
        self._now = now
        self._random = random
        self._credentials = credentials or S3Credentials(settings, jobs=jobs, clock=clock)
        self._transport = S3Transport(reactor, clock, timeout_seconds)
        self._on_recovered = on_recovered
        self.sends_checksums = True
        """Whether to send ``x-amz-checksum-*`` headers. This is true until the server rejects them."""
        self.is_away = False
        self.on_away: Callable[[], None] = lambda: None
        self._is_cut = False
        self._pauses: set[Deferred[None]] = set()

    async def request(self, request: S3Request, policy: RetryPolicy, parse: Callable[[S3Reply], T]) -> T:
        """
        Send a request and read the whole response.

        :param parse: converts the response to the result. If it raises :exc:`S3Unreachable`, the request is
            retried.
        :raises S3Error: the request was rejected, or all retries failed.
        """

        async def attempt(silence_seconds: float) -> T:
            answer = await self._attempt(request, silence_seconds)
            body = await read_all(answer.body)
            if parse_error(body) is not None:
                # S3 starts some responses before the operation is done, so a success status can have an error body.
                raise self._fault(request, answer.status, answer.headers, body)
            return parse(S3Reply(request.operation, answer.status, answer.headers, body))

        return await self._with_retries(attempt, policy)

    async def open(self, request: S3Request, policy: RetryPolicy, parse: Callable[[Answer], T]) -> T:
        """
        Send a request and leave the response body to the caller, who must read it completely or abort it.

        :param parse: as in :meth:`request`, but called as soon as the headers have arrived.
        :raises S3Error: the request was rejected, or all retries failed.
        """

        async def attempt(silence_seconds: float) -> T:
            answer = await self._attempt(request, silence_seconds)
            try:
                return parse(answer)
            except BaseException:
                answer.body.abort()
                raise

        return await self._with_retries(attempt, policy)

    def cut(self) -> None:
        """Fail all in-flight and future requests, including those that are waiting to be retried."""
        self._is_cut = True
        for pause in list(self._pauses):
            pause.cancel()
        self._transport.cut()

    async def close(self) -> None:
        """Close all connections."""
        await self._transport.close()

    async def _with_retries(self, attempt: Callable[[float], Coroutine[Any, Any, T]], policy: RetryPolicy) -> T:
        ends_at_seconds, attempts, renewed = self.clock.seconds() + policy.total_seconds, 0, False
        retry_until_seconds = ends_at_seconds
        while True:
            left_seconds = ends_at_seconds - self.clock.seconds()
            try:
                result = await attempt(min(policy.silence_seconds, max(left_seconds, _SHORTEST_SILENCE_SECONDS)))
                self._succeeded()
                return result
            except _CredentialsRefused as fault:
                if renewed:
                    raise fault.fault from None
                renewed = True
            except S3Closed:
                raise
            except S3Fault as fault:
                if self._is_cut:
                    # A response that was aborted locally looks like a network failure.
                    raise S3Closed from fault
                if not attempts:
                    retry_until_seconds = min(ends_at_seconds, self.clock.seconds() + policy.retry_seconds)
                attempts += 1
                pause_seconds = self._pause_seconds(attempts, fault)
                too_late = self.clock.seconds() + pause_seconds >= retry_until_seconds
                if not fault.passing or too_late or attempts == policy.attempts:
                    if fault.passing:
                        self.went_away()
                    raise
                await self._pause(pause_seconds)

    def went_away(self) -> None:
        """Mark S3 as unavailable. The next successful request of any kind counts as the recovery."""
        self.is_away = True
        # Notify even if S3 was already marked unavailable, because another process may have reached it in the
        # meantime.
        self.on_away()

    def _succeeded(self) -> None:
        if self.is_away:
            self.is_away = False
            self._on_recovered()

    def _pause_seconds(self, attempts: int, fault: S3Fault) -> float:
        """Return the delay before the next attempt: a random value up to an exponentially growing limit."""
        # "Full jitter" (AWS Architecture Blog: Exponential Backoff and Jitter) keeps clients that failed together
        # from retrying together.
        wished = fault.retry_after_seconds if isinstance(fault, S3Refusal) else 0.0
        limit = min(_FIRST_PAUSE_SECONDS * (1 << min(attempts, 10)), _LONGEST_PAUSE_SECONDS)
        return max(wished, limit * self._random())

    async def _pause(self, seconds: float) -> None:
        pause: Deferred[None] = Deferred(lambda _: timer.cancel())
        timer = self.clock.callLater(seconds, lambda: pause.callback(None))
        self._pauses.add(pause)
        try:
            await pause
        except CancelledError:
            if self._is_cut:
                raise S3Closed from None
            raise
        finally:
            self._pauses.discard(pause)

    async def _attempt(self, request: S3Request, silence_seconds: float) -> Answer:
        """Send a request once, and raise an error unless it succeeds."""
        credentials = None if self._is_cut else await self._credentials.current()
        if credentials is None or self._is_cut:
            raise S3Closed
        url = self.address.url(request.key, request.query)
        sent = {
            name: value for name, value in request.headers.items() if self.sends_checksums or _CHECKSUM not in name
        }
        headers = signed_headers(
            request.method,
            url,
            {**sent, "host": self.address.host},
            sha256=request.content.sha256,
            credentials=credentials,
            region=self._settings.region,
            at=self._now(),
        )
        answer = await self._transport.send(request.method, url, headers, request.content, silence_seconds)
        if 200 <= answer.status < 300:
            return answer
        fault = self._fault(request, answer.status, answer.headers, await read_all(answer.body))
        if _is_of_credentials(request, fault) and self._credentials.refused(credentials):
            raise _CredentialsRefused(fault)
        if any(_CHECKSUM in name for name in sent) and _is_of_checksums(fault):
            # Little is lost, because the signature also covers the SHA-256 of each body.
            self.sends_checksums = False
            return await self._attempt(request, silence_seconds)
        raise fault

    def _fault(self, request: S3Request, status: int, headers: Mapping[str, str], body: bytes) -> S3Fault:
        error = parse_error(body)
        if error is None and request.method != "HEAD" and status in _CODED_STATUSES:
            # Traefik, for example, responds with 404 while the server behind it restarts.
            return ForeignReply(request.operation, status, text_of(body), passing=status == 404)
        return S3Refusal(
            request.operation,
            status,
            error.code if error else "",
            error.message if error else text_of(body),
            (error.region if error else "") or headers.get("x-amz-bucket-region", ""),
            self._skew_seconds(headers.get("date", "")),
            _retry_after_seconds(headers.get("retry-after", "")),
        )

    def _skew_seconds(self, date: str) -> float:
        try:
            server_seconds = parsedate_to_datetime(date).timestamp()
            return self._now() / 1_000_000 - server_seconds
        except (ValueError, OverflowError):
            return 0.0


class _CredentialsRefused(Exception):
    """The server rejected credentials that may have been rotated in the meantime."""

    def __init__(self, fault: S3Fault) -> None:
        super().__init__(str(fault))
        self.fault = fault


def _is_of_credentials(request: S3Request, fault: S3Fault) -> bool:
    """Return whether fresh credentials might fix the error."""
    # A HEAD response has no error code, so any rejection may be caused by the credentials.
    if not isinstance(fault, S3Refusal):
        return False
    unknown = request.method == "HEAD" and fault.status in (400, 403)
    return unknown or fault.cause in (Cause.ACCESS_KEY, Cause.EXPIRED)


def _is_of_checksums(fault: S3Fault) -> bool:
    """Return whether the server rejected a checksum header as unsupported."""
    return isinstance(fault, S3Refusal) and not fault.passing and _CHECKSUM in fault.message.lower()


async def read_all(body: ResponseBody) -> bytes:
    """Read a short body completely."""
    try:
        return await body.read_all(_REPLY_BYTES)
    except BodyFailed as error:
        raise S3Unreachable(f"the response was truncated: {error}") from error


def _retry_after_seconds(text: str) -> float:
    return min(float(text), _LONGEST_PAUSE_SECONDS) if text.isdecimal() else 0.0
