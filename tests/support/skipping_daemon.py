"""An eager daemon on which a test can skip time: ``python -m tests.support.skipping_daemon -c CONFIG``."""

import runpy
import sys
from pathlib import Path

from callfs.daemon.process import CLOCK
from tests.model.workday.clock import SkippedTime

SKIPPING = (sys.executable, "-m", "tests.support.skipping_daemon")


def skip(seconds, *nodes):
    """Let time pass on some nodes."""
    for node in nodes:
        SkippedTime(node.folder).add(seconds)


if __name__ == "__main__":
    SkippedTime(Path(sys.argv[-1]).parent).apply_to(CLOCK)
    runpy.run_module("tests.support.eager_daemon", run_name="__main__")
