"""
A daemon with a lower built-in limit: ``python -m tests.support.limited_daemon MODULE NAME VALUE -c CONFIG``.

A test can then reach the limit with little data. Worker processes keep the usual value.
"""

import sys
from importlib import import_module
from pathlib import Path
from unittest import mock

from callfs.cli.server import run_server


def limited(module, name, value):
    """Return the launcher of a daemon in which a module's integer constant has another value."""
    return sys.executable, "-m", __name__, module.__name__, name, str(value)


def main():
    module, name, value, _, config = sys.argv[1:]
    with mock.patch.object(import_module(module), name, int(value)):
        sys.exit(run_server(Path(config)))


if __name__ == "__main__":
    main()
