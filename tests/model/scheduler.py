"""
A seeded scheduler for the I/O of all processes.

Only one call runs at a time, so a history does not depend on the speed of the store. A call takes two steps,
execution and delivery of the result. Any other work, or a fault, can come between them.
"""

from contextlib import suppress
from enum import Enum, auto
from operator import attrgetter

from twisted.internet.defer import AlreadyCalledError, Deferred
from twisted.internet.task import Clock, LoopingCall
from twisted.python.failure import Failure

from callfs.errors import MetadataUnavailable, PeerUnavailable

PEER_TIMEOUT_SECONDS = 30.0
MAX_JUMP_SECONDS = 15.0
_MAX_STEPS_PER_INSTANT = 50_000
_MAX_WAIT_SECONDS = 3600.0
_PENDING = object()


class State(Enum):
    RUNNING = auto()
    FROZEN = auto()
    DEAD = auto()


class JumpingClock(Clock):
    """A clock that skips repetitions of periodic jobs, but stops for each short timer."""

    def callLater(self, delay, function, *args, **kwargs):
        call = super().callLater(delay, function, *args, **kwargs)
        call.is_short = delay <= 1 and not isinstance(function, LoopingCall)
        return call

    def jump(self, seconds=MAX_JUMP_SECONDS):
        short = [call.getTime() - self.seconds() for call in self.calls if call.is_short]
        self.advance(max(0, min(seconds, MAX_JUMP_SECONDS, *short)))


class _Call:
    def __init__(self, caller, host, function):
        self.caller, self.host, self.function = caller, host, function
        self.result = Deferred(lambda _: None)  # a cancelled call is still executed
        self.outcome = _PENDING
        self.due = 0.0
        self.timeout = None

    def is_ready(self):
        return self.caller.state is State.DEAD or State.FROZEN not in (self.caller.state, self.host.state)

    def deliver(self, outcome):
        with suppress(AlreadyCalledError):
            self.result.callback(outcome)


class Scheduler:
    """
    The queue of pending calls.

    :ivar steps: the number of steps so far.
    """

    def __init__(self, random):
        self.clock = JumpingClock()
        self.steps = 0
        self._random = random
        self._calls = []
        self._steps_at_jump = 0

    def submit(self, caller, host, function):
        """Queue a call that the process ``host`` executes for the process ``caller``, and return its result."""
        call = _Call(caller, host, function)
        self._enqueue(call)
        return call.result

    def _enqueue(self, call):
        # The heavy tail lets whole operations overtake a single call.
        call.due = self.steps + min(self._random.paretovariate(0.7), 500)
        self._calls.append(call)

    async def step(self):
        """Execute a call or deliver a result, and return whether there was one."""
        call = next(filter(_Call.is_ready, sorted(self._calls, key=attrgetter("due"))), None)
        if call is None:
            return False
        self._calls.remove(call)
        self.steps += 1
        assert self.steps - self._steps_at_jump < _MAX_STEPS_PER_INSTANT, "a job never comes to rest"
        if call.caller.state is State.DEAD:
            # The coroutines of a crashed process unwind, but nothing that they do has an effect.
            call.deliver(Failure(MetadataUnavailable("this process has crashed")))
        elif call.host.state is State.DEAD:
            call.deliver(Failure(PeerUnavailable("the connection was lost")))
        elif call.outcome is _PENDING:
            call.outcome = await _outcome_of(call.function)
            self._enqueue(call)
        else:
            call.deliver(call.outcome)
        return True

    def jump(self, seconds=MAX_JUMP_SECONDS):
        """Move the clock. Requests to frozen peers begin to time out."""
        for call in self._calls:
            if call.host is not call.caller and call.timeout is None and not call.is_ready():
                failure = Failure(PeerUnavailable("the request timed out"))
                call.timeout = self.clock.callLater(PEER_TIMEOUT_SECONDS, call.deliver, failure)
        self._steps_at_jump = self.steps
        self.clock.jump(seconds)

    async def run_steps(self, count, until=lambda: False):
        """Run at most ``count`` steps without moving the clock."""
        for _ in range(count):
            if until() or not await self.step():
                return

    async def run_until(self, condition, jump_seconds=MAX_JUMP_SECONDS):
        """Run until a condition holds. The clock moves only while no call can proceed."""
        deadline = self.clock.seconds() + _MAX_WAIT_SECONDS
        while not condition():
            if not await self.step():
                assert self.clock.seconds() < deadline, "an operation hangs"
                self.jump(jump_seconds)

    async def wait(self, seconds=0.0):
        """Let time pass, and then run until no call can proceed."""
        end = self.clock.seconds() + seconds
        while True:
            if not await self.step():
                if self.clock.seconds() >= end - 1e-6:
                    return
                self.jump(end - self.clock.seconds())


async def _outcome_of(function):
    try:
        return await function()
    except AssertionError:
        raise  # a violated property must not reach the engine, which would handle it as an error
    except Exception:
        return Failure()
