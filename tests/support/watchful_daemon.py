"""A daemon that looks for a rewind five times a second: ``python -m tests.support.watchful_daemon -c CONFIG``."""

import sys
from pathlib import Path

from callfs.cli.server import run_server
from callfs.jobs.rewinds import watch

if __name__ == "__main__":
    watch.INTERVAL_SECONDS = 0.2
    sys.exit(run_server(Path(sys.argv[2])))
