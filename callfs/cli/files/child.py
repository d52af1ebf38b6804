"""
Runs the command of ``callfs lock``, passes signals on to it, and stops it.

The command stays in this process group, so that the terminal and job control treat both as one job. Signals go to
all its descendants, because a shell that ends would leave them running.
"""

import os
import signal
import subprocess  # nosec B404
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

GRACE_SECONDS = 5.0
"""The time between SIGTERM and SIGKILL."""
_CHECK_SECONDS = 0.05
_FROM_TERMINAL = ("SIGINT", "SIGQUIT")
_FORWARDED = (*_FROM_TERMINAL, "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")


class Child:
    """
    A command, and a context in which it gets this process's signals. Before it starts, they end the process.

    :ivar was_stopped: whether :meth:`run` has stopped the command.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self.was_stopped = False
        self._command = command
        self._is_started = False
        self._signals: list[int] = []
        """The signals that are yet to be passed on."""
        self._handlers: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in (getattr(signal, name) for name in _FORWARDED if hasattr(signal, name)):
            if signal.getsignal(number) is not signal.SIG_IGN:  # the command inherits that, as under nohup
                self._handlers[number] = signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *_error: object) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def _on_signal(self, number: int, _frame: object) -> None:
        if not self._is_started:
            sys.exit(128 + number)
        if not (signal.Signals(number).name in _FROM_TERMINAL and _is_in_foreground()):  # else it has the signal
            self._signals.append(number)

    def run(self, environ: Mapping[str, str], must_stop: Callable[[], bool], note: Callable[[str], None]) -> int:
        """
        Run the command until it ends or ``must_stop`` returns true, and return its exit status as a shell would.

        :param note: prints why the command cannot be run.
        """
        self._is_started = True
        try:
            # The command gets the descriptors that this process has inherited, as with flock.
            process = subprocess.Popen(self._command, env=environ, close_fds=False)  # nosec B603
        except OSError as error:
            note(f"cannot run {self._command[0]}: {error.strerror}")
            return 127 if isinstance(error, FileNotFoundError) else 126
        while process.returncode is None:
            if must_stop():
                self.was_stopped = True
                _stop(process)
            while self._signals and process.returncode is None:
                _send(self._signals.pop(0), _with_descendants({process.pid}))
            with suppress(subprocess.TimeoutExpired):
                process.wait(_CHECK_SECONDS)
        return process.returncode if process.returncode >= 0 else 128 - process.returncode


def _is_in_foreground() -> bool:
    """Return whether the keys of a terminal send their signals to this process group."""
    if sys.platform == "win32":
        return True
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False


def _stop(process: subprocess.Popen[bytes]) -> None:
    """End a process and its descendants, by force if they take too long."""
    if sys.platform == "win32":
        command = ["taskkill", "/T", "/F", "/PID", str(process.pid)]
        subprocess.run(command, capture_output=True, check=False)  # nosec B603
        process.kill()
    else:
        running, deadline = _with_descendants({process.pid}), time.monotonic() + GRACE_SECONDS
        _send(signal.SIGTERM, running)
        _send(signal.SIGCONT, running)
        while (running := _with_descendants(running)) and time.monotonic() < deadline:
            time.sleep(_CHECK_SECONDS)
            process.poll()
        _send(signal.SIGKILL, running)
    process.wait()


def _send(number: int, pids: Collection[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def _with_descendants(pids: Collection[int]) -> list[int]:
    """Return those of the processes that still run, and their descendants. Parents come first."""
    parents = _parents()
    if not parents:
        return list(pids)
    found = [pid for pid in pids if pid in parents]
    for ancestor in found:
        found += [pid for pid, parent in parents.items() if parent == ancestor and pid not in found]
    return found


def _parents() -> dict[int, int]:
    """Return the parent of each running process, or nothing if the system does not tell."""
    rows: list[list[bytes]] = []
    if sys.platform == "linux":  # a container may lack ps
        for status in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                rows.append([status.parent.name.encode(), *status.read_bytes().rpartition(b")")[2].split()[:2]])
    else:
        with suppress(OSError):
            command = ["/bin/ps", "-A", "-o", "pid=", "-o", "state=", "-o", "ppid="]
            listing = subprocess.run(command, capture_output=True, check=False).stdout  # nosec B603
            rows = [line.split() for line in listing.splitlines()]
    return {int(row[0]): int(row[2]) for row in rows if len(row) == 3 and not row[1].startswith(b"Z")}
