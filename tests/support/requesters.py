"""Requests for components that a test runs without a front end."""

from twisted.internet.defer import Deferred

from callfs.runtime.requesters import Client, Requester


class Visit:
    """One request, which runs ``work``. Its result is ``done``."""

    def __init__(self, clock, work, user="alice"):
        self.user, self.is_closed = user, False
        self.requester = Requester(clock, self)
        self.done = Deferred.fromCoroutine(self._run(work))

    async def _run(self, work):
        self.requester.enter()
        return await work()

    def close(self):
        """Close the connection in a way that no event reports."""
        self.is_closed = True

    def reset(self):
        """Lose the connection, which cancels the route and ends the request."""
        self.is_closed = True
        self.done.cancel()
        self.requester.end()

    def client(self):
        return Client("user", self.user)

    def has_left(self):
        return self.is_closed

    def moved_bytes(self):
        return 0

    def round_trip_seconds(self):
        return 0.0
