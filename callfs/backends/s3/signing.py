"""Resolves S3 credentials and signs requests with Signature V4, both using botocore."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import ReadOnlyCredentials
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.backends.s3.errors import S3NoCredentials
from callfs.backends.s3.settings import S3Settings
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import ThreadRunner
from callfs.runtime.trust_store import aws_session

_REFRESH_SECONDS = 60.0
"""How long credentials from the chain are cached. The chain renews temporary ones 15 minutes before they expire."""


_log = Logger()


class S3Credentials:
    """
    Provides the current credentials: the configured keys, or those from the AWS credential chain.

    The chain covers the environment, profiles, web identity, containers and instance roles. It reads files and
    queries servers, so it runs in a thread.

    :param new_session: creates a botocore session, which resolves the chain from the start.
    """

    def __init__(
        self,
        settings: S3Settings,
        *,
        jobs: ThreadRunner,
        clock: IReactorTime,
        new_session: Callable[[], Any] = aws_session,
    ) -> None:
        self._jobs = jobs
        self._clock = clock
        self._new_session = new_session
        self._static: ReadOnlyCredentials | None = None
        if settings.access_key is not None and settings.secret_key is not None:
            self._static = ReadOnlyCredentials(settings.access_key.reveal(), settings.secret_key.reveal(), None)
        self._chain: Any = None
        self._current: ReadOnlyCredentials | None = None
        self._refreshed_at_seconds = 0.0
        self._waiters: list[Deferred[None]] | None = None

    async def current(self) -> ReadOnlyCredentials:
        """
        Return the credentials to sign with now.

        :raises S3NoCredentials: no credentials are available.
        """
        if self._static is not None:
            return self._static
        while self._current is None or self._clock.seconds() - self._refreshed_at_seconds >= _REFRESH_SECONDS:
            if self._waiters is None:
                # The refresh runs independently of the first caller, which may be cancelled while others wait.
                self._waiters = []
                self._refresh()
            waiter: Deferred[None] = Deferred()
            self._waiters.append(waiter)
            await waiter
        return self._current

    def invalidate(self, credentials: ReadOnlyCredentials) -> bool:
        """
        Discard credentials that the server rejected. They may have been rotated, so the whole chain is resolved
        again.

        :return: whether different credentials may be available.
        """
        if self._static is not None:
            return False
        if self._current == credentials:
            self._current = self._chain = None
        return True

    @returns_deferred
    async def _refresh(self) -> None:
        outcome: Exception | None = None
        try:
            self._chain, self._current = await self._jobs.run(self._resolve, self._chain)
        except Exception as error:
            self._chain = None
            if self._current is None:
                outcome = error
            else:
                # Credentials are renewed long before they expire, and S3 reports it if they have expired.
                _log.warn(
                    "{reason}; continuing with the previous credentials",
                    event="s3_credentials_kept",
                    reason=str(error),
                )
        self._refreshed_at_seconds = self._clock.seconds()
        waiters, self._waiters = self._waiters or [], None
        for waiter in waiters:
            if waiter.called:
                continue
            if outcome is None:
                waiter.callback(None)
            else:
                waiter.errback(outcome)

    def _resolve(self, chain: Any) -> tuple[Any, ReadOnlyCredentials]:
        """Query the chain, which renews credentials that are about to expire. Runs in a thread."""
        try:
            chain = self._new_session().get_credentials() if chain is None else chain
            if chain is not None:
                return chain, chain.get_frozen_credentials()
        except Exception as error:
            # The providers raise various errors: BotoCoreError, ClientError from STS, and RuntimeError on expiry.
            raise S3NoCredentials(f"The AWS credential chain returned no credentials: {error}") from error
        raise S3NoCredentials(
            "There are no credentials. Set backend.s3_access_key and backend.s3_secret_key, or provide "
            "credentials to the daemon through the environment, a profile, or an instance role."
        )


_TIMESTAMP = "%Y%m%dT%H%M%SZ"


def signed_headers(
    method: str,
    url: str,
    headers: Mapping[str, str],
    *,
    sha256: bytes,
    credentials: ReadOnlyCredentials,
    region: str,
    at: int,
) -> dict[str, str]:
    """
    Return the headers of a request with the signature added. The signature covers all of them.

    :param url: the URL, encoded exactly as it will be sent.
    :param headers: the request headers, including ``host``.
    :param sha256: the digest of the body.
    :param at: the signing timestamp in microseconds.
    """
    # Run botocore's signing steps individually, because its add_auth uses the system clock.
    signer = S3SigV4Auth(credentials, "s3", region)
    request = AWSRequest(method=method, url=url, headers=dict(headers))
    timestamp = datetime.fromtimestamp(at // 1_000_000, UTC).strftime(_TIMESTAMP)
    request.context["timestamp"] = timestamp
    request.headers["x-amz-date"] = timestamp
    request.headers["x-amz-content-sha256"] = sha256.hex()
    if credentials.token:
        request.headers["x-amz-security-token"] = credentials.token
    text = signer.string_to_sign(request, signer.canonical_request(request))
    names = signer.signed_headers(signer.headers_to_sign(request))
    signature = signer.signature(text, request)
    authorization = f"Credential={signer.scope(request)}, SignedHeaders={names}, Signature={signature}"
    request.headers["authorization"] = f"AWS4-HMAC-SHA256 {authorization}"
    return dict(request.headers.items())
