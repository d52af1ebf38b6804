"""The rate limits of the link routes, and the masking of errors for a link's anonymous recipients."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

from callfs.auth.rate_limit import RateLimiter
from callfs.config.schema import LimitsConfig
from callfs.errors import CallFSError, FileNotFound, LinkNotFound, NotADirectory, RateLimited, ServerBusy
from callfs.telemetry.metrics import Metrics
from callfs.web.errors import error_response
from callfs.web.messages import Request

PASSWORD_FAILURES_PER_MINUTE = 5
HASHES_PER_SECOND, HASH_BURST = 2, 20
"""The limit on password hashing, per user. Each hash takes about 50 ms of CPU time."""

_DEFAULTS = LimitsConfig()
_TOO_MANY = "too many requests from this address"


def embedded_limit(rate: float, burst: int) -> tuple[float, int]:
    """Return the rate and burst size for the thumbnails and media of a page, from those for using links."""
    return 20 * rate, 200 * burst


class LinkLimits:
    """
    The rate limits of links. The ``admit`` and ``check`` methods raise :class:`callfs.errors.RateLimited`.

    A page needs many links with unlimited uses at once, so the default limits exempt those. A limit that an
    administrator has changed exempts nothing.

    :param create: the limit for creating links, per client address.
    :param use: the limit for using links, per client address.
    :param new_limiter: creates a node-wide limiter from a rate and a burst size.
    :param seconds: a monotonic clock.
    :param embedded: the limit for the thumbnails and media of a page, per client address. The default is ``use``.
    """

    def __init__(
        self,
        create: RateLimiter,
        use: RateLimiter,
        new_limiter: Callable[[float, int], RateLimiter],
        seconds: Callable[[], float],
        metrics: Metrics,
        embedded: RateLimiter | None = None,
    ) -> None:
        self._create = create
        self._use = use
        self._embedded = use if embedded is None else embedded
        self._guesses = new_limiter(PASSWORD_FAILURES_PER_MINUTE / 60, PASSWORD_FAILURES_PER_MINUTE)
        self._hashes = new_limiter(HASHES_PER_SECOND, HASH_BURST)
        self._seconds = seconds
        self._metrics = metrics

    async def admit_creation[T](
        self, client_address: str, read: Callable[[], Awaitable[T]], is_exempt: Callable[[T], bool]
    ) -> T:
        """Read a request to create a link, and count it unless it is exempt."""
        count = partial(self._take, self._create, client_address, "link_generate", _TOO_MANY)
        if self._create.limit != (_DEFAULTS.link_generate_rate, _DEFAULTS.link_generate_burst):
            count()
            return await read()
        return await _count_unless_exempt(count, read, is_exempt)

    async def admit_use[T](
        self,
        client_address: str,
        find: Callable[[], Awaitable[T]],
        is_exempt: Callable[[T], bool],
        is_embedded: bool = False,
    ) -> T:
        """Find the link of a request, and count the request unless it is exempt."""
        count = partial(self.check_use, client_address, is_embedded)
        is_configured = self._use.limit != (_DEFAULTS.download_rate, _DEFAULTS.download_burst)
        if is_configured or self._embedded.is_exhausted(client_address, self._seconds()):
            count()
            return await find()
        try:
            return await _count_unless_exempt(count, find, is_exempt)
        except RateLimited:
            # This refusal has cost a lookup. The larger limit bounds the load that a flood puts on the store.
            self._embedded.take(client_address, self._seconds())
            raise

    def check_use(self, client_address: str, is_embedded: bool = False) -> None:
        """Count a request through a link."""
        limiter = self._embedded if is_embedded else self._use
        self._take(limiter, client_address, "download", _TOO_MANY)

    def check_new_password(self, user: str) -> None:
        """Count the hashing of a new link's password."""
        self._take(self._hashes, f"create {user}", "link_generate", "too many links with passwords; retry shortly")

    def check_guess(self, token: str, creator: str) -> None:
        """Count a password attempt. Call :meth:`refund_guess` if the password is correct."""
        self._take(
            self._guesses, token, "link_password", "too many password attempts for this link; retry in a minute"
        )
        try:
            self._take(self._hashes, f"unlock {creator}", "link_password", "too many passwords; retry shortly")
        except RateLimited:
            self.refund_guess(token)
            raise

    def refund_guess(self, token: str) -> None:
        """Stop counting a password attempt as a failure."""
        self._guesses.refund(token)

    def _take(self, limiter: RateLimiter, key: str, name: str, message: str) -> None:
        wait_seconds = limiter.take(key, self._seconds())
        if wait_seconds > 0:
            self._metrics.rate_limited(name)
            raise RateLimited(message, retry_after_seconds=wait_seconds)


async def _count_unless_exempt[T](
    count: Callable[[], None], attempt: Callable[[], Awaitable[T]], is_exempt: Callable[[T], bool]
) -> T:
    try:
        result = await attempt()
    except CallFSError:
        count()
        raise
    if not is_exempt(result):
        count()
    return result


_MASKED_MESSAGES = {
    "CONTENT_LOST": "the file's content is lost",
    "INSUFFICIENT_STORAGE": "there is not enough free space to store this file",
    "QUOTA_EXCEEDED": "this file exceeds a quota; ask the person who sent you the link",
    "OUTCOME_UNKNOWN": "the request may or may not have succeeded",
}


@contextmanager
def masked_errors(request: Request, missing: CallFSError | None = None) -> Iterator[None]:
    """
    Replace the error messages that can name paths and nodes. Server errors keep their code and status, and
    the log gets their message.

    :param missing: the error to raise if something does not exist. The default says that the link does not.
    """
    try:
        yield
    except FileNotFound, NotADirectory:
        raise missing or LinkNotFound("link not found") from None
    except ServerBusy as error:
        request.audit.note_error(error.code, error.message)
        raise ServerBusy("the server is busy; try again later") from None
    except CallFSError as error:
        if error_response(error).status >= 500:
            request.audit.note_error(error.code, error.message)
            error.message = _MASKED_MESSAGES.get(error.code, "the server cannot handle this link right now")
            error.details = {}
        raise
