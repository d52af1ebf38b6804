"""A daemon whose jobs on the bucket run often: ``python -m tests.support.eager_daemon -c CONFIG``."""

import sys
from functools import partial
from pathlib import Path

from callfs.cli.server import run_server
from callfs.daemon.layers import jobs
from callfs.jobs.bucket import claim, peer_probe, recall
from callfs.jobs.purge import early_purge, early_tiering
from callfs.jobs.rewinds import watch

if __name__ == "__main__":
    claim.INTERVAL_SECONDS, claim.QUIET_INTERVALS = 0.25, 32
    watch.INTERVAL_SECONDS = peer_probe.INTERVAL_SECONDS = peer_probe._CALM_SECONDS = 0.5
    early_purge.INTERVAL_SECONDS = early_tiering.INTERVAL_SECONDS = early_tiering._RETRY_SECONDS = 0.1
    jobs.JanitorSettings = partial(jobs.JanitorSettings, garbage_interval_seconds=1)
    recall.PAGE_SIZE = 3
    sys.exit(run_server(Path(sys.argv[2])))
