"""A fake clock for tests in which some work runs in real threads."""

import functools
import inspect

from twisted.internet import reactor, task
from twisted.internet.defer import Deferred

from callfs.backends.interfaces import IBlobReader, IStagedBlob

_POLL_SECONDS = 0.0005


class IdleClock(task.Clock):
    """
    A fake clock that moves only while no watched operation is in flight.

    A job that is still waiting for a thread has not yet scheduled its next timer. If the clock moved then, the
    outcome of the test would depend on the speed of the thread.
    """

    def __init__(self):
        super().__init__()
        self._in_flight = 0

    def watch(self, component):
        """Track the Deferreds that the public methods of a thread-backed store or backend return."""
        for name, _ in inspect.getmembers(type(component), inspect.isfunction):
            if not name.startswith("_"):
                setattr(component, name, self.tracked(getattr(component, name)))
        return component

    def tracked(self, function):
        """Wrap a function so that the Deferred it returns counts as in flight until it fires."""

        @functools.wraps(function)
        def call(*args, **kwargs):
            result = function(*args, **kwargs)
            if isinstance(result, Deferred):
                self._in_flight += 1
                result.addBoth(self._finished)
            return result

        return call

    def _finished(self, result):
        self._in_flight -= 1
        if IStagedBlob.providedBy(result) or IBlobReader.providedBy(result):
            self.watch(result)
        return result

    async def idle(self):
        """Wait until every job has finished, or is waiting for this clock or for the test."""
        # Always yield, because the caller may have been resumed from within the call stack of a job.
        await task.deferLater(reactor, 0)
        while self._in_flight:
            await task.deferLater(reactor, _POLL_SECONDS)

    async def advance_when_idle(self, seconds):
        """Wait for running jobs, move the clock, and wait for the jobs that became due."""
        await self.idle()
        self.advance(seconds)
        await self.idle()

    async def advance_stepwise(self, seconds):
        """Move the clock from timer to timer, so that the job of one timer ends before the next timer fires."""
        end = self.seconds() + seconds
        await self.idle()
        while self.seconds() < end:
            self.advance(min([end, *(call.getTime() for call in self.getDelayedCalls())]) - self.seconds())
            await self.idle()

    def advance(self, amount):
        assert not self._in_flight, "work is still running in a thread; use advance_when_idle"
        super().advance(amount)
