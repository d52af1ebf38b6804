"""Process setup: the memory budget, the file limit, clocks, random bytes, signals and stale sockets."""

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

from twisted.internet.interfaces import IReactorCore, IReactorFromThreads

from callfs.config.budget import Budget, divide
from callfs.config.schema import Config
from callfs.ids import TokenBytes
from callfs.runtime.clock import NodeClock
from callfs.runtime.cores import usable_cores
from callfs.runtime.file_status import is_socket, is_symlink
from callfs.runtime.memory import usable_memory
from callfs.runtime.threads import ResilientThreadPool

CLOCK = NodeClock()
"""The clock of this process. Outside a daemon it is the system clock."""
wall_clock = CLOCK.now

_RANDOM_BUFFER_BYTES = 4096
_RESOLVER_THREADS = 10


def node_budget(config: Config) -> Budget:
    """Return the budget of a node on this machine."""
    return divide(config, usable_cores(), usable_memory())


def raise_file_limit() -> int:
    """
    Raise the soft limit on open files to the hard limit.

    :return: the new limit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


def dual_stack() -> bool:
    """Return whether a socket that listens on ``::`` also accepts IPv4 connections."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as probe:
            if probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
                return False
            probe.bind(("::", 0))
    except OSError as error:
        # IPv6 is missing from the kernel or disabled.
        return error.errno == errno.EADDRINUSE
    return True


def random_source() -> TokenBytes:
    """
    Return a buffered source of kernel random bytes, which saves about four system calls per write.

    The source is thread-safe. A process must not fork after using it, because both processes would get the same
    bytes.
    """
    buffer = BytesIO()

    def token_bytes(count: int) -> bytes:
        nonlocal buffer
        while len(token := buffer.read(count)) < count:
            buffer = BytesIO(os.urandom(max(count, _RANDOM_BUFFER_BYTES)))
        return token

    return token_bytes


def prepare_reactor(reactor: Any) -> None:
    """
    Configure the reactor. Call this before anything is scheduled.

    The reactor is switched to the monotonic clock. Twisted uses the wall clock by default: setting it back an hour
    would delay every timeout by an hour, and setting it forward would fire all timeouts and abort the work in
    flight.
    """
    reactor.seconds = time.monotonic


def install_resolver_pool(reactor: Any) -> None:
    """Give the reactor a thread pool for resolving host names. Its default one raises if a thread can't start."""
    if reactor.threadpool is None:
        reactor.threadpool = pool = ResilientThreadPool(_RESOLVER_THREADS, "callfs-resolver")
        reactor.callWhenRunning(pool.start)
        reactor.addSystemEventTrigger("during", "shutdown", pool.stop)


def on_hangup(reactor: IReactorFromThreads, call: Callable[[], None]) -> None:
    """Install a process-wide SIGHUP handler that runs ``call`` on the reactor thread."""
    signal.signal(signal.SIGHUP, lambda _number, _frame: reactor.callFromThread(call))


def on_repeated_stop_signal(
    reactor: IReactorFromThreads, is_stopping: Callable[[], bool], call: Callable[[], None]
) -> None:
    """
    Install process-wide handlers that run ``call`` on the reactor thread for repeated SIGTERM or SIGINT.

    The first signal stops the reactor as usual. The reactor would treat any further one as an error.

    :param is_stopping: returns whether the process is already stopping for another reason.
    """
    signaled = False

    def install(number: signal.Signals) -> None:
        original_handler: Any = signal.getsignal(number)

        def handle(signum: int, frame: FrameType | None) -> None:
            nonlocal signaled
            if signaled or is_stopping():
                reactor.callFromThread(call)
            else:
                signaled = True
                original_handler(signum, frame)

        if callable(original_handler):
            signal.signal(number, handle)

    # twistd starts the service before the reactor, which installs its handlers only when it starts.
    for number in (signal.SIGTERM, signal.SIGINT):
        IReactorCore(reactor).callWhenRunning(install, number)


def remove_stale_socket(path: str) -> None:
    """
    Remove a UNIX socket that no process is listening on, along with Twisted's lock file for it.

    The lock records the PID of its creator, but another process may have that PID by now. This can happen after a
    reboot, and always happens in a container, where every daemon is PID 1. The socket is therefore probed directly.
    """
    socket_file, lock = Path(path), Path(f"{path}.lock")
    try:
        if is_socket(socket_file):
            with socket.socket(socket.AF_UNIX) as probe:
                probe.setblocking(False)
                probe.connect(path)
            return
    except ConnectionRefusedError:
        socket_file.unlink(missing_ok=True)
    except OSError:
        return  # The listener is busy or the directory is inaccessible, so rely on the lock file.
    if is_symlink(lock):
        lock.unlink(missing_ok=True)
