"""
A daemon whose wall clock is ahead: ``python -m tests.support.later_daemon DAYS -c CONFIG``.

It is the ordinary server; to it and to the others of its cluster so much time has passed.
"""

import sys
import time
from pathlib import Path

from callfs.cli.server import run_server

_DAY_SECONDS = 24 * 3600


def main() -> None:
    """Move the clock of this process, and run the server."""
    days, flag, config = sys.argv[1:]
    if flag != "-c":
        raise SystemExit("usage: later_daemon DAYS -c CONFIG")
    ahead_seconds, seconds, nanoseconds = int(days) * _DAY_SECONDS, time.time, time.time_ns
    time.time = lambda: seconds() + ahead_seconds
    time.time_ns = lambda: nanoseconds() + ahead_seconds * 10**9
    sys.exit(run_server(Path(config)))


if __name__ == "__main__":
    main()
