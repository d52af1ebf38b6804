"""
A daemon that kills itself: ``python -m tests.support.failing_daemon STEP N -c CONFIG``.

It is the ordinary server with one collaborator more: when the step is reached for the N-th time (counted from 1,
over all threads) the process ends by SIGKILL, as when it is killed from outside. With ``file``
as N, it ends at the first SQLite commit of a file, whatever the start and the background jobs have committed.
"""

import inspect
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from callfs.cli.server import run_server
from callfs.metadata.commands import PutFile


def killer(step: str, occurrence: int) -> Callable[[str], None]:
    """A failpoint that ends the process at the ``occurrence``-th reaching of ``step``."""
    lock = threading.Lock()
    seen = 0

    def reached(current: str) -> None:
        nonlocal seen
        if current != step:
            return
        with lock:
            seen += 1
            if seen == occurrence:
                os.kill(os.getpid(), signal.SIGKILL)

    return reached


def commit_killer(step: str) -> Callable[[str], None]:
    """A failpoint that ends the process at a step of the transaction that stores a file."""

    def reached(current: str) -> None:
        if current == step:
            frames = (each.frame.f_locals for each in inspect.stack(0))
            commands = next(each["commands"] for each in frames if "commands" in each)
            if any(isinstance(each, PutFile) for each in commands):
                os.kill(os.getpid(), signal.SIGKILL)

    return reached


def main() -> None:
    """Parse the three arguments and run."""
    step, occurrence, flag, config = sys.argv[1:]
    if flag != "-c":
        raise SystemExit("usage: failing_daemon STEP N -c CONFIG")
    failpoint = commit_killer(step) if occurrence == "file" else killer(step, int(occurrence))
    sys.exit(run_server(Path(config), failpoint=failpoint))


if __name__ == "__main__":
    main()
