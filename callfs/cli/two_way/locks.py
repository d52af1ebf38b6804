"""
The locks of a local directory. All are ``flock`` locks, so they end with their process.

=================  =========================================================================================
``.callfs-sync``   Held by a sync from its start to its end.
``turn.lock``      Held by the process that may change the state and the files
``answer.lock``    Held by a ``--resolve`` that wants the turn. A sync with ``--notify`` then hands it over.
=================  =========================================================================================
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from callfs.cli.two_way.disk import STATE

TURN = f"{STATE}/turn.lock"
ANSWER = f"{STATE}/answer.lock"
_POLL_SECONDS = 0.02
_PROBE_SECONDS = 0.2
"""The time for which to try a lock, because :func:`is_locked` holds it for a moment."""


class AlreadyRunning(FileExistsError):
    """Another process syncs the directory."""


@contextmanager
def locked(root: str, name: str, seconds: float = _PROBE_SECONDS) -> Iterator[None]:
    """Hold a lock. Raise :class:`AlreadyRunning` if another process keeps it for some seconds."""
    flags = os.O_RDONLY | (os.O_DIRECTORY if name == STATE else os.O_CREAT | os.O_NOFOLLOW)
    descriptor, deadline = os.open(os.path.join(root, name), flags, 0o600), time.monotonic() + seconds
    try:
        while not _try(descriptor, fcntl.LOCK_EX):
            if time.monotonic() >= deadline:
                raise AlreadyRunning(f"another sync of {root} is running; stop it first, or use --dry-run")
            time.sleep(_POLL_SECONDS)
        yield
    finally:
        os.close(descriptor)


def is_locked(root: str, name: str) -> bool:
    """Return whether a process holds a lock."""
    with suppress(OSError):
        descriptor = os.open(os.path.join(root, name), os.O_RDONLY | os.O_NONBLOCK)
        try:
            return not _try(descriptor, fcntl.LOCK_SH)
        finally:
            os.close(descriptor)
    return False


def _try(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
