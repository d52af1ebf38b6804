"""Sets up the process: file limit, clocks, random bytes, signals, and sockets left by an earlier one."""

from __future__ import annotations

import errno
import os
import resource
import signal
import socket
import time
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from types import FrameType
from typing import Any

from twisted.internet.interfaces import IReactorFromThreads
from twisted.python import log

from callfs.ids import TokenBytes

_DRAWN_BYTES = 4096


def raise_file_limit() -> int:
    """
    Allow this process as many open files as the system lets it have.

    :return: how many that is.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


def dual_stack() -> bool:
    """Whether a socket that listens on ``::`` takes connections by IPv4 as well."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
            if probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
                return False
            probe.bind(("::", 0))
    except OSError as error:
        # Without IPv6 in the kernel, or with it turned off.
        return error.errno == errno.EADDRINUSE
    return True


def wall_clock() -> int:
    """Return the time in microseconds since 1970."""
    return time.time_ns() // 1000


def random_source() -> TokenBytes:
    """
    Make what gives the kernel's random bytes, drawn ahead: a write needs some four times, each a system call.

    It is for any thread. A process that has used it must not fork: both would get the same bytes.
    """
    drawn = BytesIO()

    def token_bytes(count: int) -> bytes:
        nonlocal drawn
        while len(token := drawn.read(count)) < count:
            drawn = BytesIO(os.urandom(max(count, _DRAWN_BYTES)))
        return token

    return token_bytes


def prepare_reactor(reactor: Any) -> None:
    """
    Set the reactor up; call it before anything is scheduled.

    It measures time with the clock that is never set. Twisted's own choice is the wall clock: put back by an hour,
    every timeout would come an hour late; put forward, all would come at once and cut what is under way.

    And it calls what is ready without noting for whom in the context of Twisted's legacy log: no line of our log
    shows that, and it is a twentieth of the time that a small request takes.
    """
    reactor.seconds = time.monotonic
    log.callWithLogger = _call_plainly  # type: ignore[assignment]


def _call_plainly(_logger: object, function: Callable[..., object], *args: object, **kwargs: object) -> object:
    """Call something; what it raises is logged."""
    try:
        return function(*args, **kwargs)
    except KeyboardInterrupt:
        raise
    except BaseException:
        log.err()
        return None


def on_hangup(reactor: IReactorFromThreads, call: Callable[[], None]) -> None:
    """Have ``call`` made on the reactor's thread whenever SIGHUP comes, from now on for this process."""
    signal.signal(signal.SIGHUP, lambda _number, _frame: reactor.callFromThread(call))


def on_repeated_end(reactor: IReactorFromThreads, is_ending: Callable[[], bool], call: Callable[[], None]) -> None:
    """
    Have ``call`` made, on the reactor's thread, for every SIGTERM and SIGINT after the first: that one ends the
    reactor, which takes any further for a mistake. From now on for this process.

    :param is_ending: whether the process ends already for another reason.
    """
    asked = False

    def watch(number: signal.Signals) -> None:
        first: Any = signal.getsignal(number)

        def handle(signum: int, frame: FrameType | None) -> None:
            nonlocal asked
            if asked or is_ending():
                reactor.callFromThread(call)
            else:
                asked = True
                first(signum, frame)

        if callable(first):
            signal.signal(number, handle)

    for number in (signal.SIGTERM, signal.SIGINT):
        watch(number)


def remove_stale_socket(path: str) -> None:
    """
    Remove a UNIX socket on which no process accepts connections, and Twisted's lock beside it.

    The lock names the process that made it, but that number may be another process's by now: after a restart of the
    machine, and always in a container, where each daemon is process 1. So the socket itself is asked.
    """
    socket_file, lock = Path(path), Path(f"{path}.lock")
    try:
        if socket_file.is_socket():
            with socket.socket(socket.AF_UNIX) as probe:
                probe.setblocking(False)
                probe.connect(path)
            return
    except ConnectionRefusedError:
        socket_file.unlink(missing_ok=True)
    except OSError:
        return  # A listener that is busy, or a folder that is closed to this process: the lock decides.
    if lock.is_symlink():
        lock.unlink(missing_ok=True)
