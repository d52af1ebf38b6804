"""The loop of ``--watch``: a pass after each change on either side."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import NoReturn

from callfs.cli.files.failures import format_error
from callfs.cli.two_way.directory import tidy
from callfs.cli.two_way.engine import Context, Pass
from callfs.cli.two_way.halts import Halt
from callfs.cli.two_way.output import Output
from callfs.cli.two_way.scan import scan
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.client import AuthenticationFailed, CallFSError
from callfs.client.changes import WAIT_SECONDS

_MIN_SCAN_INTERVAL = 2.0
_IDLE_PER_SCAN = 30
"""The ratio of the time between scans to the CPU time of one."""
_MIN_PASS_INTERVAL = 60.0
"""The time after which a pass runs without a known change. It retries errors, and notices a revoked share."""
_MAX_DELAY = 30.0


def watch(context: Context, output: Output, load_state: Callable[[], AbstractContextManager[State]]) -> NoReturn:
    """Sync until a halt or a refused key. Outages and full disks are waited out."""
    feed = _FeedWaiter(context.server)
    outage: type[Exception] | None = None
    delay, is_first = 1.0, True
    while True:
        try:
            with load_state() as state:
                while True:
                    tidy(context.disk, state, is_complete=False)  # a full disk may need that
                    cpu_before, sync = time.process_time(), Pass(context, state)
                    sync.run()
                    tidy(context.disk, state, is_complete=not sync.errors)
                    if outage:
                        output.note("syncing again")
                    output.update_errors(sync.errors)
                    output.summarize(even_if_idle=is_first)
                    outage, delay, is_first = None, 1.0, False
                    # Each pass scans the whole tree, so a stream of changes must not keep a core busy.
                    time.sleep(min(time.process_time() - cpu_before, _MAX_DELAY))
                    _wait_for_change(context, state, feed)
        except (Halt, AuthenticationFailed, BrokenPipeError):
            raise
        except (CallFSError, OSError) as error:
            if type(error) is not outage:  # the text can differ each time
                outage = type(error)
                output.note(f"{format_error(error)}; trying again until it works")
            time.sleep(delay)
            delay = min(2 * delay, _MAX_DELAY)


def _wait_for_change(context: Context, state: State, feed: _FeedWaiter) -> None:
    started, interval = time.monotonic(), _MIN_SCAN_INTERVAL
    feed.start(state.settings["cursor"])
    while not feed.has_news.wait(interval):
        cpu_before = time.process_time()
        if scan(context.disk, state.local, context.excludes).has_changes:
            return
        if time.monotonic() - started > max(_MIN_PASS_INTERVAL, 4 * interval):
            return
        interval = max(_MIN_SCAN_INTERVAL, _IDLE_PER_SCAN * (time.process_time() - cpu_before))


class _FeedWaiter:
    """
    A thread that waits for the server's next change. It only wakes the loop; each pass reads the feed itself.

    :ivar has_news: set after a change or an error.
    """

    def __init__(self, server: Server) -> None:
        self._server = server
        self._thread: threading.Thread | None = None
        self.has_news = threading.Event()

    def start(self, cursor: str) -> None:
        """Wait for a change after a cursor. A wait that began at an earlier one just continues."""
        if self._thread is None or self.has_news.is_set():
            self.has_news.clear()
            self._thread = threading.Thread(target=self._wait, args=(cursor,), name="callfs-feed", daemon=True)
            self._thread.start()

    def _wait(self, cursor: str) -> None:
        with suppress(Exception):  # the next pass meets the same error, and reports it
            while True:
                started = time.monotonic()
                page = self._server.changes(cursor, WAIT_SECONDS)
                if page.changes:
                    self.has_news.set()
                    return
                cursor = page.cursor
                time.sleep(max(0, started + 1 - time.monotonic()))  # a stopping server does not wait
        time.sleep(_MIN_SCAN_INTERVAL)
        self.has_news.set()
