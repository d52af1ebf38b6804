"""The ticker skips wake-ups, but no ticks."""

from twisted.internet.task import Clock

from callfs.cluster.ticker import Ticker


class Driver:
    """A ticker with ticks of a second, whose core is due every ``interval`` ticks."""

    def __init__(self, interval: int) -> None:
        self.clock, self.interval = Clock(), interval
        self.ticks = self.wakeups = 0
        self.ticker = Ticker(self.clock, 1.0, self._advance, self._until_due, self._on_due)
        self.ticker.start()

    def _advance(self, count: int) -> None:
        self.ticks += count

    def _until_due(self) -> int:
        return self.interval - self.ticks % self.interval

    def _on_due(self) -> None:
        self.wakeups += 1

    def run(self, seconds: int) -> tuple[int, int]:
        self.clock.pump([1] * seconds)
        return self.ticks, self.wakeups


def test_it_wakes_only_for_ticks_that_are_due() -> None:
    assert Driver(10).run(30) == (30, 4)


def test_an_input_follows_the_skipped_ticks_and_ends_the_sleep() -> None:
    driver = Driver(10)
    driver.run(5)
    driver.ticker.catch_up()
    assert driver.ticks == 5
    driver.interval = 1
    driver.ticker.replan()
    assert driver.run(2) == (7, 3)


def test_a_stall_counts_as_one_sleep() -> None:
    driver = Driver(10)
    driver.run(1)
    driver.clock.advance(100)
    assert driver.run(9) == (10, 2)


def test_a_stopped_ticker_has_no_timer() -> None:
    driver = Driver(10)
    driver.run(3)
    driver.ticker.stop()
    assert not driver.clock.getDelayedCalls()
