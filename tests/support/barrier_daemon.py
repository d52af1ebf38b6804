"""
A daemon that records its read barriers: ``python -m tests.support.barrier_daemon -c CONFIG``.

It appends one byte per barrier to the file ``barriers`` beside its configuration.
"""

import sys
from pathlib import Path

from callfs.cli.server import run_server
from callfs.cluster.reads import PendingReads

if __name__ == "__main__":
    config, add = Path(sys.argv[2]), PendingReads.add

    def recorded(self):
        with config.with_name("barriers").open("ab") as file:
            file.write(b".")
        return add(self)

    PendingReads.add = recorded
    sys.exit(run_server(config))
