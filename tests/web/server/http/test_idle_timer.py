"""Idle limits."""

from twisted.internet.task import Clock

from callfs.web.server.http.idle_timer import MAX_EARNED_SECONDS, IdleTimer, SlowReaderTimer


class Timing:
    """A timer of 10 s on a clock of its own, and when it expired."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.expired: list[float] = []
        self.timer = IdleTimer(self.clock, lambda: self.expired.append(self.clock.seconds()))

    def pass_by(self, seconds: float) -> None:
        """Let time pass, in steps."""
        self.clock.pump([0.25] * int(seconds * 4))


def test_expires_once() -> None:
    """A timer that nobody stops expires after its limit, once."""
    timing = Timing()
    timing.timer.start(10)
    timing.pass_by(100)
    assert timing.expired == [10.0]
    assert not timing.clock.getDelayedCalls()


def test_stopped() -> None:
    """A stopped timer doesn't expire, and leaves nothing behind in the end."""
    timing = Timing()
    timing.timer.start(10)
    timing.pass_by(5)
    timing.timer.stop()
    timing.pass_by(100)
    assert timing.expired == []
    assert not timing.clock.getDelayedCalls()


def test_started_anew() -> None:
    """Each start begins the limit from the beginning, also one that is shorter."""
    timing = Timing()
    for _ in range(5):
        timing.timer.start(10)
        timing.pass_by(9)
    assert timing.expired == []
    timing.timer.start(2)
    timing.pass_by(100)
    assert timing.expired == [47.0]


def test_restarts_are_cheap() -> None:
    """Starting and stopping again and again keeps one delayed call."""
    timing = Timing()
    for _ in range(100):
        timing.timer.start(10)
        timing.timer.stop()
    assert len(timing.clock.getDelayedCalls()) == 1
    timing.timer.close()
    assert not timing.clock.getDelayedCalls()
    timing.timer.start(10)
    assert not timing.clock.getDelayedCalls()


class Reading(Timing):
    """The same for a reader, who earns a second with every 100 bytes, or as many as are given."""

    def __init__(self, slowest_reader: int = 100) -> None:
        super().__init__()
        self.taken = 0
        self.timer = SlowReaderTimer(
            self.clock, lambda: self.expired.append(self.clock.seconds()), lambda: self.taken, slowest_reader
        )


def test_progress() -> None:
    """As long as something is taken within the limit it doesn't expire, and then within a quarter of the limit."""
    reading = Reading(slowest_reader=1 << 60)
    reading.timer.start(10)
    for _ in range(10):
        reading.pass_by(8)
        reading.taken += 1
    assert reading.expired == []
    moved_at = reading.clock.seconds()
    reading.pass_by(100)
    (expired,) = reading.expired
    assert moved_at + 10 <= expired <= moved_at + 12.5


def test_nothing_taken() -> None:
    """A reader that takes nothing at all has the limit and no more."""
    reading = Reading()
    reading.timer.start(10)
    reading.pass_by(100)
    assert reading.expired == [10.0]


def test_taken_at_once() -> None:
    """What was taken at once earns the time that the slowest reader needs for it, however often the timer stops."""
    reading = Reading()
    reading.taken = 6000
    for _ in range(5):
        reading.timer.start(10)
        reading.pass_by(10)
        reading.timer.stop()
    reading.timer.start(10)
    reading.pass_by(100)
    assert reading.expired == [70.0]


def test_earned_time_has_an_end() -> None:
    """A fast download doesn't earn the right to hold a connection for a day."""
    reading = Reading()
    reading.taken = 10**12
    reading.timer.start(10)
    reading.pass_by(2 * MAX_EARNED_SECONDS)
    assert reading.expired == [MAX_EARNED_SECONDS + 10]
