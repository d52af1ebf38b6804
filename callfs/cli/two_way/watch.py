"""The loop of ``--watch``: a pass after each change on either side."""

import math
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import NoReturn

from callfs.cli.files.failures import AmbiguousExclusion, format_error
from callfs.cli.two_way.background import Background, Outcome
from callfs.cli.two_way.directory import SyncDirectory, tidy
from callfs.cli.two_way.disk import STATE
from callfs.cli.two_way.engine import Context, Pass
from callfs.cli.two_way.exclusions import is_excluded
from callfs.cli.two_way.halts import Halt
from callfs.cli.two_way.inotify import Inotify
from callfs.cli.two_way.locks import ANSWER, TURN, is_locked, locked
from callfs.cli.two_way.monitor import Monitor
from callfs.cli.two_way.output import Output
from callfs.cli.two_way.scan import Scanner
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.client import AuthenticationFailed, CallFSError, ContentChanged, calls
from callfs.client.changes import WAIT_SECONDS
from callfs.client.parallel import Pool
from callfs.client.retries import on_retry

_MIN_SCAN_INTERVAL = 2.0
_IDLE_PER_SCAN = 30
"""Without inotify, the ratio of the time between full scans to the CPU time of one."""
_IDLE_PER_CHECK = 600
"""The same with inotify, which misses some changes, such as writes through a hard link or a memory map."""
_MAX_CHECK_INTERVAL = 600.0
_MIN_PASS_INTERVAL = 60.0
"""The time after which a pass runs without a known change. It retries errors, and notices a revoked share."""
_MAX_DELAY = 30.0
_MAX_THREADS = 256


class Watch:
    """A sync that runs until a halt or a refused key. Outages and full disks are waited out."""

    def __init__(self, context: Context, directory: SyncDirectory, output: Output, monitor: Monitor) -> None:
        self._context = context
        self._directory = directory
        self._output = output
        self._monitor = monitor
        self._turn = calls.Call()
        """Canceling it ends all waits and requests, so that an answer gets the turn."""
        self._outage: type[Exception] | None = None
        self._delay = 1.0
        self._is_first = True
        self._polling_reason: str | None = None

    def run(self) -> NoReturn:
        """Sync, and hand the turn to each ``--resolve`` that asks for it."""
        root = self._directory.root
        token = on_retry.set(self._monitor.retrying)
        try:
            with self._monitor.running(self._check_for_answer):
                while True:
                    with locked(root, TURN, math.inf):
                        self._run_turn()
                        self._monitor.paused()
                    with locked(root, ANSWER, math.inf):
                        pass
        finally:
            on_retry.reset(token)

    def _check_for_answer(self) -> None:
        if self._context.asks and is_locked(self._directory.root, ANSWER):
            self._turn.cancel()

    def _run_turn(self) -> None:
        """Sync until the turn is wanted. To the state, its end looks like a crash."""
        delay = 0.0
        while True:
            self._turn = calls.Call()
            token = calls.current.set(self._turn)
            try:
                calls.sleep(delay)
                self._run_passes()
            except calls.Canceled:
                return
            except Halt, AuthenticationFailed, BrokenPipeError:
                raise
            except (CallFSError, OSError) as error:
                self._monitor.failed(error)
                if type(error) is not self._outage:  # the text can differ each time
                    self._outage = type(error)
                    self._output.note(f"{format_error(error)}; trying again until it works")
                delay, self._delay = self._delay, min(2 * self._delay, _MAX_DELAY)
            finally:
                calls.current.reset(token)

    def _run_passes(self) -> NoReturn:
        context = self._context
        with ExitStack() as stack:
            state = stack.enter_context(self._directory.state(context.disk, context.server.root))
            waiter = _Waiter(context, state, stack)
            stack.callback(self._turn.cancel)  # before the state closes, the transfers must have ended
            while True:
                tidy(context.disk, state, self._output, is_complete=False)  # a full disk may need that
                self._monitor.pass_began()
                cpu_before = time.thread_time()
                sync = Pass(context, state, scanner=waiter.scanner, background=waiter.background)
                sync.run()
                tidy(context.disk, state, self._output, is_complete=not (sync.errors or waiter.background))
                self._report(sync, waiter)
                # A stream of changes must not keep a core busy.
                waiter.wait(sync, min(time.thread_time() - cpu_before, _MAX_DELAY))

    def _report(self, sync: Pass, waiter: _Waiter) -> None:
        output = self._output
        self._monitor.pass_ended(sync.errors, sync.questions, len(waiter.background))
        if self._outage:
            output.note("syncing again")
        if waiter.polling_reason not in (None, self._polling_reason):
            self._polling_reason = waiter.polling_reason
            output.note(f"{waiter.polling_reason}, so local changes are found by periodic scans, and take longer")
        output.update_errors(sync.errors)
        output.update_questions(sync.questions)
        if not waiter.background:
            output.summarize(even_if_idle=self._is_first)
            self._is_first = False
        self._outage, self._delay = None, 1.0


class _Waiter:
    """The parts that outlast a pass, and the wait for the next one."""

    def __init__(self, context: Context, state: State, stack: ExitStack) -> None:
        self._context = context
        self._state = state
        self._wake = threading.Event()
        self._inotify = None
        if sys.platform == "linux":
            self._inotify = Inotify(context.disk.root, self._is_ignored, self._wake.set)
            stack.callback(self._inotify.close)
        self.scanner = Scanner(context.disk, state.local, context.excludes, self._inotify)
        start = partial(_Transfer, stack.enter_context(Pool(_MAX_THREADS)), self._wake.set)
        self.background = Background(context.jobs, start, time.monotonic)
        self._feed = _FeedWaiter(context.server, self._wake.set)

    @property
    def polling_reason(self) -> str | None:
        """Why Linux does not report the local changes."""
        return None if self._inotify is None else self._inotify.failure

    def _is_ignored(self, path: str, is_directory: bool) -> bool:
        try:
            return path != STATE and is_excluded(self._context.excludes, path, is_directory)
        except AmbiguousExclusion:
            return False  # this runs in the thread of the events; the scan reports it

    def wait(self, sync: Pass, pause: float) -> None:
        """Keep the large transfers going until a pass is due, and at least for some seconds."""
        began, is_due = time.monotonic(), False
        self._feed.start(self._state.settings["cursor"])
        with calls.interruptible(self._wake.set):
            while True:
                self._wake.clear()
                calls.sleep(0)  # raises if the turn is wanted
                is_due |= sync.advance() or self._feed.has_news or time.monotonic() >= began + _MIN_PASS_INTERVAL
                if time.monotonic() >= self._full_scan_at():
                    is_due |= self.scanner.scan(is_full=True).has_changes
                elif not is_due and time.monotonic() >= self._partial_scan_at():
                    is_due = self.scanner.scan().has_changes
                pass_at = began + (pause if is_due else _MIN_PASS_INTERVAL)
                if is_due and time.monotonic() >= pass_at:
                    return
                scan_at = min(self._full_scan_at(), math.inf if is_due else self._partial_scan_at())
                self._wake.wait(min(pass_at, scan_at) - time.monotonic())

    def _partial_scan_at(self) -> float:
        due_at = None if self._inotify is None else self._inotify.due_at()
        return min(due_at or math.inf, self.scanner.retry_at)

    def _full_scan_at(self) -> float:
        ended, cost = self.scanner.last_full
        if self._inotify is None or self._inotify.failure:
            return ended + max(_MIN_SCAN_INTERVAL, _IDLE_PER_SCAN * cost)
        return ended + min(max(_MIN_PASS_INTERVAL, _IDLE_PER_CHECK * cost), _MAX_CHECK_INTERVAL)


class _Transfer:
    """A :class:`~callfs.cli.two_way.background.Transfer` in a pool. The end of the turn cancels it too."""

    def __init__(self, pool: Pool, on_end: Callable[[], object], function: Callable[[], Outcome]) -> None:
        self._call = calls.Call()
        self._future = pool.submit(partial(self._run, function))
        self._future.add_done_callback(lambda _: on_end())

    def _run(self, function: Callable[[], Outcome]) -> Outcome:
        with calls.interruptible(self._call.cancel):
            calls.current.set(self._call)
            try:
                return function()
            except calls.Canceled:
                return ContentChanged("its directory was renamed during the transfer")

    def done(self) -> bool:
        return self._future.done()

    def result(self) -> Outcome:
        return self._future.result()

    def cancel(self) -> None:
        self._call.cancel()


class _FeedWaiter:
    """
    A thread that waits for the server's next change. It only wakes the loop; each pass reads the feed itself.

    :ivar has_news: set after a change or an error.
    """

    def __init__(self, server: Server, wake: Callable[[], object]) -> None:
        self._server = server
        self._wake = wake
        self._thread: threading.Thread | None = None
        self.has_news = False

    def start(self, cursor: str) -> None:
        """Wait for a change after a cursor. A wait that began at an earlier one just continues."""
        if self._thread is None or self.has_news:
            self.has_news = False
            wait = partial(self._wait, cursor, calls.current.get())
            self._thread = threading.Thread(target=wait, name="callfs-feed", daemon=True)
            self._thread.start()

    def _wait(self, cursor: str, call: calls.Call | None) -> None:
        calls.current.set(call)
        on_retry.set(_give_up)
        with suppress(calls.Canceled):
            try:
                self._wait_for_change(cursor)
            except Exception:  # the next pass meets the same error, and reports it
                calls.sleep(_MIN_SCAN_INTERVAL)
            self.has_news = True
            self._wake()

    def _wait_for_change(self, cursor: str) -> None:
        while True:
            started = time.monotonic()
            page = self._server.changes(cursor, WAIT_SECONDS)
            if page.changes:
                return
            cursor = page.cursor
            calls.sleep(max(0, started + 1 - time.monotonic()))  # a stopping server does not wait


def _give_up(error: CallFSError) -> NoReturn:
    raise error
