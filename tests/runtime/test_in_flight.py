"""Work on several entries at once, with the results in order."""

import gc

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from callfs.runtime.deferreds import uninterrupted
from callfs.runtime.in_flight import IN_FLIGHT, in_order, map_in_order


class TestInOrder(SynchronousTestCase):
    def setUp(self):
        self.started, self.results, self.released = {}, [], []

    def work(self, entry):
        return self.started.setdefault(entry, Deferred())

    def consume(self, entries, work=None, **options):
        async def consume():
            async for result in in_order(entries, work or self.work, **options):
                self.results.append(result)

        return Deferred.fromCoroutine(consume())

    def end(self, *entries):
        for entry in entries:
            self.started[entry].callback(entry)

    def test_a_slow_entry_delays_the_results_but_not_the_work(self):
        done = self.consume(range(5), limit=2)
        self.end(1, 2, 3, 4)
        assert self.results == []
        self.end(0)
        self.successResultOf(done)
        assert self.results == [0, 1, 2, 3, 4]

    def test_the_number_in_flight_is_bounded(self):
        self.consume(range(100))
        self.end(3)
        assert len(self.started) == IN_FLIGHT + 1

    def test_an_entry_that_exceeds_the_budget_runs_alone(self):
        self.consume(range(4), share={0: 0.5, 1: 0.5, 2: 7, 3: 0}.get)
        self.end(0)
        assert list(self.started) == [0, 1]
        self.end(1)
        assert list(self.started) == [0, 1, 2]

    def test_the_first_error_in_order_is_raised_once_all_have_ended(self):
        done = self.consume(range(9), limit=4)
        self.started[2].errback(KeyError())
        self.started[1].errback(ValueError())
        self.end(0)
        self.assertNoResult(done)
        self.end(3)
        self.failureResultOf(done, ValueError)
        assert (self.results, list(self.started)) == ([0], [0, 1, 2, 3])

    def test_an_error_of_the_source_follows_the_earlier_results(self):
        done = self.consume(1 // each for each in (1, 0))
        self.end(1)
        self.failureResultOf(done, ZeroDivisionError)
        assert self.results == [1]

    def test_cancellation_waits_for_work_that_cannot_be_interrupted(self):
        async def commit(entry):
            await self.work(entry)

        done = self.consume(range(9), lambda entry: uninterrupted(commit(entry)), limit=2)
        done.cancel()
        self.end(0)
        self.assertNoResult(done)
        self.end(1)
        self.failureResultOf(done, CancelledError)
        assert list(self.started) == [0, 1]

    def test_a_read_ahead_counts_and_releases_its_unused_results(self):
        self.started[2] = Deferred(lambda late: late.callback(2))
        done = self.consume(range(9), limit=3, release=self.released.append)
        self.end(1)
        done.cancel()
        self.failureResultOf(done, CancelledError)
        assert (sorted(self.started), self.released) == ([0, 1, 2], [1, 2])

    def test_an_abandoned_caller_is_collected_quietly(self):
        self.consume(range(3))
        self.started.clear()
        gc.collect()
        assert not self.flushLoggedErrors()

    def test_entries_that_never_wait_do_not_grow_the_stack(self):
        async def same(entry):
            return entry

        assert self.successResultOf(map_in_order(range(5000), same)) == list(range(5000))
