"""
A daemon whose change feed has no age limit: ``python -m tests.support.lasting_feed_daemon -c CONFIG``.

The cursors in the stores of past releases therefore stay valid at any date.
"""

import sys
from pathlib import Path

from callfs.cli.server import run_server
from callfs.jobs import feed_trimming

if __name__ == "__main__":
    feed_trimming.MAX_AGE_SECONDS *= 10_000
    sys.exit(run_server(Path(sys.argv[2])))
