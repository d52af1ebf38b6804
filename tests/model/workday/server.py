"""
The daemon of the workday model: ``python -m tests.model.workday.server -c CONFIG``.

It is the ordinary server with other timing. Accounts are not cached, so a change to one needs no wait. The
charge job and the early purge run only on ``SIGUSR1``, so that a seed decides when. The server then creates the
file ``purged``. A test can skip time.
"""

import signal
import sys
from pathlib import Path
from unittest import mock

from callfs.cli.server import run_server
from callfs.daemon.process import CLOCK
from callfs.jobs.charges import ChargeJob
from callfs.jobs.purge.early_purge import EarlyPurge
from tests.model.workday.clock import SkippedTime

TIMING = {
    "callfs.fs.users.TRUST_SECONDS": 0.0,
    "callfs.fs.accounts.writer.SETTLE_SECONDS": 0.0,
    "callfs.jobs.purge.early_purge.INTERVAL_SECONDS": 86_400.0,
    "callfs.jobs.purge.quota_purge._IDLE_SECONDS_PER_READ": 0,
    "callfs.jobs.charges._INTERVAL_SECONDS": 86_400.0,
}


def main():
    config, start = Path(sys.argv[-1]), EarlyPurge.startService

    def start_on_demand(service):
        from twisted.internet import reactor

        def purge():
            (charges,) = (each for each in service.parent if isinstance(each, ChargeJob))
            finished = charges.job.run().addCallback(lambda _: service.job.run())
            finished.addCallback(lambda _: config.with_name("purged").touch())

        signal.signal(signal.SIGUSR1, lambda *_: reactor.callFromThread(purge))
        service.job.trigger = lambda: None
        start(service)

    EarlyPurge.startService = start_on_demand
    for name, value in TIMING.items():
        mock.patch(name, value).start()
    SkippedTime(config.parent).apply_to(CLOCK)
    sys.exit(run_server(config))


if __name__ == "__main__":
    main()
