"""A daemon for which an idle minute takes a second: ``python -m tests.support.resting_daemon -c CONFIG``."""

import sys
from functools import partial
from pathlib import Path

from callfs.cli.server import run_server
from callfs.daemon import service
from callfs.metadata.sqlite import disk_waits

if __name__ == "__main__":
    service.Heartbeat = partial(service.Heartbeat, interval_seconds=0.25)
    disk_waits._AWAKE_SECONDS = 0.5
    sys.exit(run_server(Path(sys.argv[2])))
