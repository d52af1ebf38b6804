"""Signals, and results that come after their caller was cancelled."""

from contextvars import ContextVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from callfs.runtime.deferreds import BackgroundTasks, Signal, Task, release_if_cancelled

_place: ContextVar[str] = ContextVar("place", default="outside")


class TestTask(SynchronousTestCase):
    """A coroutine without a Deferred of its own."""

    def setUp(self) -> None:
        self.awaited: list[Deferred[str]] = [Deferred(), Deferred()]
        self.ended: Deferred[list[str]] = Deferred()

    async def work(self) -> list[str]:
        """Waits twice; a failure counts as a result."""
        _place.set("inside")
        found = []
        for each in self.awaited:
            try:
                found.append(await each)
            except (ZeroDivisionError, CancelledError) as error:
                found.append(type(error).__name__)
        return [*found, _place.get()]

    def test_at_once(self) -> None:
        """Work that waits for nothing has ended at once, and its context is its own."""
        for each in self.awaited:
            each.callback("there")
        Task(self.work(), self.ended.callback)
        assert self.successResultOf(self.ended) == ["there", "there", "inside"]
        assert _place.get() == "outside"

    def test_failure_at_once(self) -> None:
        """Work that fails before it waits says so."""
        Task(self.failing(), self.ended.callback)
        self.failureResultOf(self.ended, ZeroDivisionError)

    async def failing(self) -> None:
        """Fails."""
        raise ZeroDivisionError

    def test_later(self) -> None:
        """What is waited for comes, or fails, and the work goes on where it was."""
        Task(self.work(), self.ended.callback)
        self.awaited[0].errback(ZeroDivisionError())
        self.assertNoResult(self.ended)
        self.awaited[1].callback("late")
        assert self.successResultOf(self.ended) == ["ZeroDivisionError", "late", "inside"]

    def test_cancelled(self) -> None:
        """A cancellation reaches what is waited for."""
        Task(self.work(), self.ended.callback).cancel()
        self.awaited[1].callback("late")
        assert self.successResultOf(self.ended) == ["CancelledError", "late", "inside"]

    def test_in_the_background(self) -> None:
        """No cancellation reaches it there, and its end can be waited for."""
        background = BackgroundTasks()
        running = background.run(self.work())
        running.cancel()
        self.failureResultOf(running, CancelledError)
        ended = background.wait_idle()
        for each in self.awaited:
            assert not each.called
            self.assertNoResult(ended)
            each.callback("late")
        self.successResultOf(ended)


class TestClaimed(SynchronousTestCase):
    def setUp(self) -> None:
        self.given_back: list[str] = []
        self.work: Deferred[str] = Deferred()
        self.claim = release_if_cancelled(self.work, self.given_back.append)

    def test_in_time(self) -> None:
        """Who waits gets the result, and nothing is given back."""
        self.work.callback("reader")
        assert self.successResultOf(self.claim) == "reader"
        assert self.given_back == []

    def test_failure_in_time(self) -> None:
        """Who waits gets the failure."""
        self.work.errback(ZeroDivisionError())
        self.failureResultOf(self.claim, ZeroDivisionError)

    def test_too_late(self) -> None:
        """After a cancellation the work goes on, and what it brings is given back."""
        self.claim.cancel()
        self.failureResultOf(self.claim, CancelledError)
        assert not self.work.called
        self.work.callback("reader")
        assert self.given_back == ["reader"]

    def test_failure_too_late(self) -> None:
        """A failure that nobody waits for bothers nobody."""
        self.claim.cancel()
        self.failureResultOf(self.claim, CancelledError)
        self.work.errback(ZeroDivisionError())
        assert self.given_back == []
        assert self.flushLoggedErrors() == []

    def test_cannot_be_given_back(self) -> None:
        """What can't be given back is logged."""
        work: Deferred[str] = Deferred()
        claim = release_if_cancelled(work, lambda _: 1 // 0)  # type: ignore[arg-type, return-value]
        claim.cancel()
        self.failureResultOf(claim, CancelledError)
        work.callback("reader")
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1


class TestSignal(SynchronousTestCase):
    def test_fired(self) -> None:
        """All that wait are woken; one that waits again from within is woken the next time."""
        signal, woken = Signal(), []

        def wait_again(_: None) -> None:
            woken.append("again")
            signal.wait().addCallback(lambda _: woken.append("later"))

        signal.wait().addCallback(wait_again)
        signal.wait().addCallback(lambda _: woken.append("other"))
        signal.fire()
        assert woken == ["again", "other"]
        signal.fire()
        assert woken == ["again", "other", "later"]

    def test_cancelled(self) -> None:
        """A cancelled wait stands in nobody's way, also when the one before it in the same turn cancels it."""
        signal = Signal()
        gone, first, second = signal.wait(), signal.wait(), signal.wait()
        gone.cancel()
        first.addCallback(lambda _: second.cancel())
        signal.fire()
        for cancelled in (gone, second):
            self.failureResultOf(cancelled, CancelledError)
        assert self.successResultOf(first) is None
