"""Sends signed requests to one bucket, and retries transient failures."""

from collections.abc import Callable, Coroutine, Mapping
from email.utils import parsedate_to_datetime
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime

from callfs.backends.s3.errors import Cause, ForeignReply, S3Closed, S3Fault, S3ReadOnly, S3Refusal, S3Unreachable
from callfs.backends.s3.request import RetryPolicy, S3Address, S3Request, S3Response
from callfs.backends.s3.settings import S3Settings
from callfs.backends.s3.signing import S3Credentials, signed_headers
from callfs.backends.s3.transport import S3Transport, StreamingResponse
from callfs.backends.s3.xml import page_text, parse_error
from callfs.runtime.http.response_body import BodyFailed, ResponseBody
from callfs.runtime.threads import ThreadRunner

_BASE_BACKOFF_SECONDS = 0.1
_MAX_BACKOFF_SECONDS = 5.0
_MIN_INACTIVITY_SECONDS = 1.0
_MAX_RESPONSE_BYTES = 16 * 1024 * 1024
_CHECKSUM = "x-amz-checksum"
_CODED_STATUSES = frozenset({400, 401, 404, 405})
"""Statuses for which S3 always includes an error code in the body."""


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
        self.read_policy = RetryPolicy(
            inactivity_seconds=timeout_seconds, total_seconds=timeout_seconds, attempts=6
        )
        """The policy for requests that an API client is waiting for."""
        self.resume_policy = RetryPolicy(
            inactivity_seconds=timeout_seconds, total_seconds=max(outage_seconds, 60), retry_seconds=outage_seconds
        )
        """The policy for resuming a download that has already started."""
        self.write_policy = RetryPolicy(
            inactivity_seconds=max(timeout_seconds, 30),
            total_seconds=max(outage_seconds, 60),
            retry_seconds=outage_seconds,
        )
        """The policy for requests whose failure would fail an upload."""
        self.assembly_policy = RetryPolicy(
            inactivity_seconds=max(timeout_seconds, 600), total_seconds=600, retry_seconds=outage_seconds
        )
        """The policy for requests that can take minutes, because the server assembles or copies large objects."""
        check_seconds = min(timeout_seconds, 3)
        self.check_policy = RetryPolicy(inactivity_seconds=check_seconds, total_seconds=check_seconds, attempts=6)
        """The policy for health checks. A load balancer that has to wait longer considers the node dead."""
        self.cleanup_policy = RetryPolicy(inactivity_seconds=6, total_seconds=6)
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
        self.is_unavailable = False
        self.on_unavailable: Callable[[], None] = lambda: None
        self._is_aborted = False
        self._pauses: set[Deferred[None]] = set()

    async def request[T](self, request: S3Request, policy: RetryPolicy, parse: Callable[[S3Response], T]) -> T:
        """
        Send a request and read the whole response.

        :param parse: converts the response to the result. If it raises :exc:`S3Unreachable`, the request is
            retried.
        :raises S3Fault: the request was rejected, or all retries failed.
        """

        async def attempt(inactivity_seconds: float) -> T:
            response = await self._attempt(request, inactivity_seconds)
            body = await read_all(response.body)
            if parse_error(body) is not None:
                # S3 starts some responses before the operation is done, so a success status can have an error body.
                raise self._error_from_response(request, response.status, response.headers, body)
            return parse(S3Response(request.operation, response.status, response.headers, body))

        return await self._with_retries(attempt, policy)

    async def open[T](self, request: S3Request, policy: RetryPolicy, parse: Callable[[StreamingResponse], T]) -> T:
        """
        Send a request and leave the response body to the caller, who must read it completely or abort it.

        :param parse: as in :meth:`request`, but called as soon as the headers have arrived.
        :raises S3Fault: the request was rejected, or all retries failed.
        """

        async def attempt(inactivity_seconds: float) -> T:
            response = await self._attempt(request, inactivity_seconds)
            try:
                return parse(response)
            except BaseException:
                response.body.abort()
                raise

        return await self._with_retries(attempt, policy)

    def abort(self) -> None:
        """Fail all in-flight and future requests, including those that are waiting to be retried."""
        self._is_aborted = True
        for pause in list(self._pauses):
            pause.cancel()
        self._transport.abort()

    async def close(self) -> None:
        """Close all connections."""
        await self._transport.close()

    async def _with_retries[T](self, attempt: Callable[[float], Coroutine[Any, Any, T]], policy: RetryPolicy) -> T:
        ends_at_seconds, attempts, renewed = self.clock.seconds() + policy.total_seconds, 0, False
        retry_until_seconds = ends_at_seconds
        while True:
            left_seconds = ends_at_seconds - self.clock.seconds()
            try:
                result = await attempt(min(policy.inactivity_seconds, max(left_seconds, _MIN_INACTIVITY_SECONDS)))
                self._succeeded()
                return result
            except _CredentialsRejected as error:
                if renewed:
                    raise error.error from None
                renewed = True
            except S3Closed:
                raise
            except S3Fault as error:
                if self._is_aborted:
                    # A response that was aborted locally looks like a network failure.
                    raise S3Closed from error
                if not attempts:
                    retry_until_seconds = min(ends_at_seconds, self.clock.seconds() + policy.retry_seconds)
                attempts += 1
                backoff_seconds = self._backoff_seconds(attempts, error)
                too_late = self.clock.seconds() + backoff_seconds >= retry_until_seconds
                if not error.is_transient or too_late or attempts == policy.attempts:
                    if error.is_transient:
                        self.mark_unavailable()
                    raise
                await self._pause(backoff_seconds)

    def mark_unavailable(self) -> None:
        """Mark S3 as unavailable. The next successful request of any kind counts as the recovery."""
        self.is_unavailable = True
        # Notify even if S3 was already marked unavailable, because another process may have reached it in the
        # meantime.
        self.on_unavailable()

    def _succeeded(self) -> None:
        if self.is_unavailable:
            self.is_unavailable = False
            self._on_recovered()

    def _backoff_seconds(self, attempts: int, error: S3Fault) -> float:
        """Return the delay before the next attempt: a random value up to an exponentially growing limit."""
        # "Full jitter" (AWS Architecture Blog: Exponential Backoff and Jitter) keeps clients that failed together
        # from retrying together.
        retry_after = error.retry_after_seconds if isinstance(error, S3Refusal) else 0.0
        limit = min(_BASE_BACKOFF_SECONDS * (1 << min(attempts, 10)), _MAX_BACKOFF_SECONDS)
        return max(retry_after, limit * self._random())

    async def _pause(self, seconds: float) -> None:
        pause: Deferred[None] = Deferred(lambda _: timer.cancel())
        timer = self.clock.callLater(seconds, lambda: pause.callback(None))
        self._pauses.add(pause)
        try:
            await pause
        except CancelledError:
            if self._is_aborted:
                raise S3Closed from None
            raise
        finally:
            self._pauses.discard(pause)

    async def _attempt(self, request: S3Request, inactivity_seconds: float) -> StreamingResponse:
        """Send a request once, and raise an error unless it succeeds."""
        if self._settings.is_trial and request.method not in ("GET", "HEAD"):
            raise S3ReadOnly
        credentials = None if self._is_aborted else await self._credentials.current()
        if credentials is None or self._is_aborted:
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
        response = await self._transport.send(request.method, url, headers, request.content, inactivity_seconds)
        if 200 <= response.status < 300:
            return response
        error = self._error_from_response(request, response.status, response.headers, await read_all(response.body))
        if _is_credentials_error(request, error) and self._credentials.invalidate(credentials):
            raise _CredentialsRejected(error)
        if any(_CHECKSUM in name for name in sent) and _is_checksum_header_error(error):
            # Little is lost, because the signature also covers the SHA-256 of each body.
            self.sends_checksums = False
            return await self._attempt(request, inactivity_seconds)
        raise error

    def _error_from_response(
        self, request: S3Request, status: int, headers: Mapping[str, str], body: bytes
    ) -> S3Fault:
        error = parse_error(body)
        if error is None and request.method != "HEAD" and status in _CODED_STATUSES:
            # Traefik, for example, responds with 404 while the server behind it restarts.
            return ForeignReply(request.operation, status, page_text(body), is_transient=status == 404)
        return S3Refusal(
            request.operation,
            status,
            error.code if error else "",
            error.message if error else page_text(body),
            (error.region if error else "") or headers.get("x-amz-bucket-region", ""),
            self._skew_seconds(headers.get("date", "")),
            _retry_after_seconds(headers.get("retry-after", "")),
            error.storage_class if error else "",
        )

    def _skew_seconds(self, date: str) -> float:
        try:
            server_seconds = parsedate_to_datetime(date).timestamp()
            return self._now() / 1_000_000 - server_seconds
        except ValueError, OverflowError:
            return 0.0


class _CredentialsRejected(Exception):
    """The server rejected credentials that may have been rotated in the meantime."""

    def __init__(self, error: S3Fault) -> None:
        super().__init__(str(error))
        self.error = error


def _is_credentials_error(request: S3Request, error: S3Fault) -> bool:
    """Return whether fresh credentials might fix the error."""
    # A HEAD response has no error code, so any rejection may be caused by the credentials.
    if not isinstance(error, S3Refusal):
        return False
    unknown = request.method == "HEAD" and error.status in (400, 403)
    return unknown or error.cause in (Cause.ACCESS_KEY, Cause.EXPIRED)


def _is_checksum_header_error(error: S3Fault) -> bool:
    """Return whether the server rejected a checksum header as unsupported."""
    return isinstance(error, S3Refusal) and not error.is_transient and _CHECKSUM in error.message.lower()


async def read_all(body: ResponseBody, expected_bytes: int = 0) -> bytes:
    """Read a short body completely. See :meth:`ResponseBody.read_all`."""
    try:
        return await body.read_all(_MAX_RESPONSE_BYTES, expected_bytes)
    except BodyFailed as error:
        raise S3Unreachable(f"the response was truncated: {error}") from error


def _retry_after_seconds(text: str) -> float:
    return min(float(text), _MAX_BACKOFF_SECONDS) if text.isdecimal() else 0.0
