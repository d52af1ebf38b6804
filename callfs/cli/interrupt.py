"""
Terminates a command on SIGINT or SIGTERM, whatever it is doing.

A dedicated thread waits for the signals, because the main thread may be in a long query and pool threads do not
exit until their work is done. When the process exits, its locks are released and its transactions are rolled back.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_SHOW_CURSOR = "\x1b[?25h"
_cleanups: list[Callable[[], None]] = []
_exit_lock = threading.Lock()
"""Held from the arrival of a signal until the process exits, so that no block completes while cleanups run."""


def exit_on_signals(command: str) -> None:
    """
    Make SIGINT and SIGTERM terminate the process with the conventional shell status, 128 plus the signal number.

    :param command: the command name for the message on standard error.
    """
    if sys.platform == "win32":
        from callfs.runtime.portable.windows_api import on_interrupt

        on_interrupt(lambda: _exit(command, signal.SIGINT))
    else:
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        threading.Thread(
            target=lambda: _exit(command, signal.sigwait(_SIGNALS)), name="callfs-signals", daemon=True
        ).start()


@contextmanager
def cleanup_on_signal(cleanup: Callable[[], None]) -> Iterator[None]:
    """Call ``cleanup`` on another thread if a signal terminates the process during the block."""
    _cleanups.append(cleanup)
    try:
        yield
    finally:
        # Block here after a signal. Otherwise the command could report success for work that is being cleaned up.
        with _exit_lock:
            _cleanups.remove(cleanup)


def _exit(command: str, number: int) -> None:
    _exit_lock.acquire()
    for cleanup in _cleanups:
        with suppress(OSError):
            cleanup()
    with suppress(OSError):
        cursor = _SHOW_CURSOR if sys.stderr.isatty() else ""
        os.write(2, f"{cursor}\ncallfs {command}: interrupted\n".encode())
    # Avoid sys.exit, which would wait for busy threads.
    os._exit(128 + number)
