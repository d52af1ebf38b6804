"""The dependencies and the limits that all SFTP connections of a process share."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.interfaces import IReactorTime

from callfs.auth.authenticator import Authenticator
from callfs.auth.rate_limit import RateLimiter
from callfs.fs.filesystem import Filesystem
from callfs.ids import TokenBytes
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.transfer_memory import TransferMemory
from callfs.sftp.algorithms import Algorithms
from callfs.sftp.host_keys import HostKeys
from callfs.telemetry.metrics import Metrics

MAX_PER_CLIENT = 64
"""Maximum number of connections and of sessions per user, and of connections per address that are signing in."""


class Limit:
    """A count for each key, up to :data:`MAX_PER_CLIENT`."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def acquire(self, key: str) -> bool:
        """Increment a count, unless it is at the limit. Return whether it was incremented."""
        if self._counts[key] >= MAX_PER_CLIENT:
            return False
        self._counts[key] += 1
        return True

    def release(self, key: str) -> None:
        """Decrement a count."""
        self._counts[key] -= 1
        if not self._counts[key]:
            del self._counts[key]


@dataclass(frozen=True, kw_only=True)
class Server:
    """
    The SFTP server of one process.

    :param background: runs the sessions, so that a shutdown waits for the requests that they have received.
    :param now: returns the current timestamp. ``clock`` measures only durations.
    :param is_ready: returns whether the node has started.
    :param max_file_bytes: ``server.max_upload_bytes``.
    :param shutdown_seconds: ``server.shutdown_timeout``.
    :param slow_request_seconds: returns ``log.slow_request``, which a reload can change.
    :param logged_offers: limits the events about refused offers from each address.
    :param all_logged_offers: limits their total.
    """

    filesystem: Filesystem
    authenticator: Authenticator
    host_keys: HostKeys
    algorithms: Algorithms
    background: BackgroundTasks
    clock: IReactorTime
    memory: TransferMemory
    now: Callable[[], int]
    metrics: Metrics
    token_bytes: TokenBytes
    is_ready: Callable[[], bool]
    max_file_bytes: int
    shutdown_seconds: float
    disk_space: Callable[[], tuple[int, int] | None]
    slow_request_seconds: Callable[[], float]
    signing_in: Limit = field(default_factory=Limit)
    connections: Limit = field(default_factory=Limit)
    sessions: Limit = field(default_factory=Limit)
    logged_offers: RateLimiter = field(default_factory=lambda: RateLimiter(rate=1 / 60, burst=10))
    all_logged_offers: RateLimiter = field(default_factory=lambda: RateLimiter(rate=1, burst=100))


class _Silent:
    def _ignore(self, *_arguments: object, **_fields: object) -> None:
        pass

    debug = info = warn = error = failure = _ignore


CONCH_LOG: Any = _Silent()
"""The logger for Conch's classes, whose events contain raw packets and treat a client's mistakes as errors."""
