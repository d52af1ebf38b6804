"""Detection of clients that flood a connection with useless work."""

WINDOW_SECONDS = 10.0
MAX_RESETS = 100
"""
The maximum number of stream resets per window, since each wastes work (Rapid Reset, CVE-2023-44487). Some resets
are legitimate: media players cancel requests when seeking, and a browser cancels all images of a page that it
leaves. Beyond the limit, a connection therefore accepts no more requests, but completes those in flight.
"""

MAX_LATE_RESETS = 200
"""The maximum number of further resets per window, for requests in flight. Beyond it, the connection is closed."""

MAX_OVERHEAD_FRAMES = 1000
"""The maximum number of frames per window that cost work but carry no data: SETTINGS, PING and empty DATA."""


class FloodGuard:
    """
    A fixed-window event counter.

    :param limit: the maximum number of events per window.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._window_start = 0.0

    def count(self, now_seconds: float) -> bool:
        """Count an event, and return whether it exceeds the limit."""
        if now_seconds - self._window_start > WINDOW_SECONDS:
            self._window_start, self._count = now_seconds, 0
        self._count += 1
        return self._count > self._limit
