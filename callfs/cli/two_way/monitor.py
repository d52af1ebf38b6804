"""Keeps the status of a sync current, and notifies its user. Its threads also work while a pass is stuck."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import NamedTuple

from callfs.cli.files.failures import error_line, format_error
from callfs.cli.output import count_text
from callfs.cli.two_way.notifier import Notifier
from callfs.cli.two_way.output import Output
from callfs.cli.two_way.questions import Question
from callfs.cli.two_way.status import REFRESH_SECONDS, Status, read_status, write_status

_LASTING_SECONDS = 600.0
_TICK_SECONDS = 1.0
_BUSY_SECONDS = 1.0
"""The time after which the status shows a pass."""
_FIRST_RETRY_SECONDS = 15.0
_MAX_RETRY_SECONDS = 3600.0
_MAX_ERRORS = 100
_FAILING = "failing:"
_OUTAGE = f"{_FAILING}outage"


class _Cause(NamedTuple):
    """
    The errors of one kind. The user is notified of each kind once, however many entries it affects.

    :ivar began: the monotonic time, which stands still while a laptop sleeps.
    :ivar lines: the message for each path.
    """

    began: float
    since: float
    lines: Mapping[str, str]


class Monitor:
    """
    The reporter of one run. Any thread may call it.

    :param status: the options of the run.
    """

    def __init__(self, root: str, status: Status, output: Output, notifier: Notifier | None) -> None:
        earlier = read_status(root)
        self._root = root
        self._status = replace(status, agreed_at=earlier.agreed_at, told=earlier.told, is_busy=True)
        self._written: Status | None = None
        self._output = output
        self._notifier = notifier
        self._lock = threading.RLock()
        self._has_news = threading.Event()
        self._is_stopped = threading.Event()
        self._pass_began: float | None = None
        self._questions: dict[str, tuple[str, str]] | None = None
        """The event and the message of each question by its key, once a pass has ended."""
        self._causes: dict[str, _Cause] = {}
        self._is_retrying = False
        self._undelivered: _Cause | None = None

    @contextmanager
    def running(self, on_tick: Callable[[], object] = lambda: None) -> Iterator[None]:
        """Report while a block runs, and record the error that ends it."""
        self._publish()
        threading.Thread(target=self._tick, args=(on_tick,), name="callfs-status", daemon=True).start()
        if self._notifier is not None:
            threading.Thread(
                target=self._deliver, args=(self._notifier,), name="callfs-notify", daemon=True
            ).start()
        try:
            yield
        except Exception as error:
            self.failed(error)
            raise
        finally:
            with self._lock:
                self._is_stopped.set()
                self._has_news.set()

    def pass_began(self) -> None:
        """Note the start of a pass."""
        self._pass_began = time.monotonic()

    def pass_ended(self, errors: Mapping[str, Exception], questions: Sequence[Question], transfers: int) -> None:
        """Replace all errors and questions with those of a pass."""
        causes: dict[str, dict[str, str]] = {}
        for path, error in sorted(errors.items()):
            causes.setdefault(_kind(error), {})[path] = error_line(self._output.explained(error), path)
        texts = [(each, str(self._output.explained(each))) for each in questions if each.needs_answer]
        with self._lock:
            status = self._status
            self._causes = {kind: self._cause(kind, lines) for kind, lines in causes.items()}
            self._questions = {each.key: (each.kind, text) for each, text in texts}
            status.waiting = [
                {
                    "kind": each.kind,
                    "files": each.files,
                    "message": str(each),
                    "advice": [
                        {"effect": effect, "command": command}
                        for command, effect in each.advice(self._output.commands).items()
                    ],
                }
                for each, _ in texts
            ]
            status.transfers, status.is_busy, status.is_paused, self._pass_began = transfers, False, False, None
            if not (errors or transfers or any(each.holds_changes for each in questions)):
                status.agreed_at = time.time()
            self._publish()

    def failed(self, error: Exception) -> None:
        """Note an error that has ended a pass."""
        with self._lock:
            self._causes[_OUTAGE] = self._cause(_OUTAGE, {"": format_error(self._output.explained(error))})
            self._is_retrying = self._status.is_paused = False
            self._publish()

    def retrying(self, error: Exception) -> None:
        """Note that a request has failed and is repeated."""
        with self._lock:
            self._is_retrying |= _OUTAGE not in self._causes
            self._causes[_OUTAGE] = self._cause(_OUTAGE, {"": format_error(error)})

    def progressed(self) -> None:
        """Note that an operation has succeeded, so that repeated requests are no outage."""
        with self._lock:
            if self._is_retrying:
                self._is_retrying = False
                self._causes.pop(_OUTAGE, None)

    def paused(self) -> None:
        """Note that the sync hands over its turn."""
        with self._lock:
            self._status.is_paused = True
            self._publish()

    def _cause(self, kind: str, lines: Mapping[str, str]) -> _Cause:
        known = self._causes.get(kind)
        return known._replace(lines=lines) if known else _Cause(time.monotonic(), time.time(), lines)

    def _tick(self, on_tick: Callable[[], object]) -> None:
        while not self._is_stopped.wait(_TICK_SECONDS):
            on_tick()
            with self._lock:
                if self._pass_began is not None and time.monotonic() - self._pass_began >= _BUSY_SECONDS:
                    self._status.is_busy = True
                self._publish()

    def _publish(self) -> None:
        """Write the status if it has changed or is getting old."""
        status, now = self._status, time.time()
        causes = [*self._causes.values(), *filter(None, [self._undelivered])]
        status.error_count = sum(len(each.lines) for each in causes)
        share = max(1, _MAX_ERRORS // max(1, len(causes)))
        status.errors = [
            {"path": path, "message": each.lines[path], "since": each.since}
            for each in causes
            for path, _ in zip(each.lines, range(share), strict=False)
        ]
        if self._is_stopped.is_set():
            return
        if self._next_notice() is not None:
            self._has_news.set()
        if status != self._written or abs(now - status.updated_at) >= REFRESH_SECONDS:
            status.updated_at = now
            with suppress(OSError):  # the reader notices the file's age
                write_status(self._root, status)
                self._written = replace(status)

    def _next_notice(self) -> tuple[str, str, str] | None:
        """Return the key, event and message of a notification that is due."""
        told = self._status.told
        for key, (event, message) in (self._questions or {}).items():
            if key not in told:
                return key, event, message
        for key, cause in self._causes.items():
            if key not in told and time.monotonic() - cause.began >= _LASTING_SECONDS:
                more = len(cause.lines) - 1
                subject = "the sync has not worked" if key == _OUTAGE else "an entry has not been synced"
                if more:
                    subject = f"{count_text(more + 1, 'entry', 'entries')} have not been synced"
                return key, "failing", f"{subject} for ten minutes: {next(iter(cause.lines.values()))}"
        for key in told if self._questions is not None else ():
            if key.startswith(_FAILING) and key not in self._causes:
                rest = "; other errors remain, which 'callfs sync --status' shows" if self._causes else ""
                subject = "the sync works again" if key == _OUTAGE else "the error of some entries has ended"
                return key, "recovered", subject + rest
        return None

    def _deliver(self, notifier: Notifier) -> None:
        delay = _FIRST_RETRY_SECONDS
        while self._has_news.wait(None if self._undelivered is None else 0) or self._undelivered:
            with self._lock:
                if self._is_stopped.is_set():
                    return
                self._has_news.clear()
                if (notice := self._next_notice()) is None:
                    self._undelivered = None
                    continue
            key, event, message = notice
            try:
                notifier.send(event, message)
            except OSError as error:
                self._fail_delivery(error)
                self._is_stopped.wait(delay)
                delay = min(2 * delay, _MAX_RETRY_SECONDS)
                continue
            with self._lock:
                # The keys of earlier questions never return.
                told = [
                    each
                    for each in self._status.told
                    if each.startswith(_FAILING) or self._questions is None or each in self._questions
                ]
                self._status.told = [each for each in told if each != key] if event == "recovered" else [*told, key]
                self._undelivered, delay = None, _FIRST_RETRY_SECONDS
                self._publish()

    def _fail_delivery(self, error: OSError) -> None:
        line = f"the command of --notify has failed, and is tried again: {format_error(error)}"
        if self._undelivered is None:
            self._output.note(line)
            self._undelivered = _Cause(time.monotonic(), time.time(), {"": line})


def _kind(error: Exception) -> str:
    """Return a key that is equal for errors with the same remedy."""
    return f"{_FAILING}{type(error).__name__} {getattr(error, 'errno', None)} {[*getattr(error, 'choices', ())]}"
