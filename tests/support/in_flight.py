"""Counts the calls and the client requests that are in flight, without depending on their speed."""

import re
import threading
from contextlib import contextmanager

from callfs.client.connections import ConnectionPool

_TIMEOUT_SECONDS = 20


class Gate:
    """Holds the first calls until ``count`` of them are in flight. ``peak`` is the most that were."""

    def __init__(self, count):
        self._count = count
        self._lock = threading.Lock()
        self._opened = threading.Event()
        self._inside = self.peak = self.total = 0

    @contextmanager
    def passing(self):
        with self._lock:
            self._inside += 1
            self.total += 1
            self.peak = max(self.peak, self._inside)
            if self._inside >= self._count:
                self._opened.set()
        self._opened.wait(_TIMEOUT_SECONDS)
        self._opened.set()  # after a timeout, the test fails with too low a peak
        try:
            yield
        finally:
            with self._lock:
                self._inside -= 1


def gate_requests(monkeypatch, count, method, pattern):
    """Return a gate for the requests of this process that have a method, and a match in their target."""
    gate, send = Gate(count), ConnectionPool.send

    def gated(pool, request):
        if request.method != method or not re.search(pattern, request.target):
            return send(pool, request)
        with gate.passing():
            return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", gated)
    return gate
