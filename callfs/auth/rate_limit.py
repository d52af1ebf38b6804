"""
Per-client rate limiting, with one token bucket per client address and bounded memory.

A bucket is stored as a single number, the time at which it will be full again (the generic cell rate algorithm).
Each request advances that time by ``1 / rate`` seconds, and is rejected if the result would be more than ``burst /
rate`` seconds in the future. A full bucket carries no information and is evicted.

Unlike the ``limits`` library, these buckets can be shared between processes without a server.
"""

import ipaddress
from collections import OrderedDict

IPV6_PREFIX_BITS = 64
"""
The prefix length that identifies an IPv6 client. A client controls its whole /64 (RFC 4291, section 2.5.1), so
limiting each of its 2**64 addresses separately would have no effect.
"""

# The precision of a float Unix time. Without this slack, a client that waits exactly as long as instructed could
# still be rejected.
_SLACK_SECONDS = 1e-6


def client_key(address: str) -> str:
    """
    Return the key that identifies a client: the address for IPv4, or the /64 for IPv6.

    An IPv4-mapped IPv6 address (``::ffff:192.0.2.1``) is treated as IPv4. A string that is not an IP address is
    returned unchanged.
    """
    if ":" not in address:
        return address
    try:
        parsed = ipaddress.IPv6Address(address)
    except ValueError:
        return address
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    if parsed.scope_id is not None:
        return address  # link-local: each address is a separate host
    return str(ipaddress.IPv6Network((parsed, IPV6_PREFIX_BITS), strict=False))


class RateLimiter:
    """
    A rate limiter with one token bucket per client; see :func:`client_key`.

    :param rate: the allowed requests per second for each client. Must be positive.
    :param burst: the maximum burst size. Must be at least 1.
    :param max_clients: the maximum number of buckets. Beyond it, the least recently used bucket is evicted, which
        resets that client's limit.
    :ivar limit: the current rate and burst size.
    """

    def __init__(self, rate: float, burst: int, max_clients: int = 65536) -> None:
        self._full_at: OrderedDict[str, float] = OrderedDict()
        self._max_clients = max_clients
        self.replace(rate, burst)

    def replace(self, rate: float, burst: int) -> None:
        """Replace the limits after a configuration reload."""
        if rate <= 0 or burst < 1:
            raise ValueError("a rate limit needs a rate above 0 and a burst of at least 1")
        self.limit = rate, burst
        self._interval = 1.0 / rate
        self._tolerance = burst * self._interval

    def take(self, client: str, now: float) -> float:
        """
        Take a token for one request. A rejected request does not consume a token.

        :param client: the client's address.
        :param now: the current monotonic time in seconds.
        :return: 0 if the request is allowed, or else the number of seconds until one will be.
        """
        self._evict(now)
        client = client_key(client)
        full_at, wait = self._charge(self._full_at.get(client, now), now)
        if not wait:
            self._full_at[client] = full_at
            self._full_at.move_to_end(client)  # keep the least recently used bucket first
        return wait

    def _charge(self, full_at: float, now: float) -> tuple[float, float]:
        """
        Return when a bucket would be full after one more request, and the wait time as defined by :meth:`take`.
        """
        # Clamp the bucket at empty, so that new limits or a clock stepping back cannot lock a client out for long.
        full_at = min(max(full_at, now), now + self._tolerance) + self._interval
        wait = full_at - now - self._tolerance
        return full_at, wait if wait > _SLACK_SECONDS else 0.0

    def is_exhausted(self, client: str, now: float) -> bool:
        """Return whether :meth:`take` would reject a request."""
        return self._charge(self._full_at.get(client_key(client), now), now)[1] > 0

    def exhaust(self, client: str, now: float) -> None:
        """Empty a client's bucket."""
        self._evict(now)
        client = client_key(client)
        self._full_at[client] = now + self._tolerance
        self._full_at.move_to_end(client)

    def refund(self, client: str) -> None:
        """Return the token taken for a request."""
        client = client_key(client)
        if client in self._full_at:
            self._full_at[client] -= self._interval

    def _evict(self, now: float) -> None:
        """Evict up to two of the oldest buckets per request, which bounds the table to recently active clients."""
        for _ in range(2):
            front = next(iter(self._full_at), None)
            if front is None or (self._full_at[front] > now and len(self._full_at) < self._max_clients):
                return
            del self._full_at[front]

    def __len__(self) -> int:
        """Return the number of stored buckets."""
        return len(self._full_at)
