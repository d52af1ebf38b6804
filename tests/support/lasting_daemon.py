"""
A daemon whose records do not age: ``python -m tests.support.lasting_daemon -c CONFIG``.

The cursors, vacancies and alarms in the stores of past releases therefore stay valid at any date.
"""

import sys
from pathlib import Path

from callfs.cli.server import run_server
from callfs.metadata.history.policy import SECOND
from tests.releases.launcher import CENTURY, set_limit

if __name__ == "__main__":
    set_limit("callfs.jobs.feed_trimming", "MAX_AGE_SECONDS", CENTURY)
    set_limit("callfs.metadata.vacancies", "LIFETIME", CENTURY * SECOND)
    set_limit("callfs.metadata.history.early_purges", "REPORT_PERIOD", CENTURY * SECOND)
    set_limit("callfs.fs.uploads.plan", "_TOKEN_EXPIRY_SECONDS", CENTURY)
    # A node that replays the release's Raft log must reach the same expiry as the others did.
    set_limit("callfs.metadata.decisions.history.unfinished", "MAX_KEEP", CENTURY)
    sys.exit(run_server(Path(sys.argv[2])))
