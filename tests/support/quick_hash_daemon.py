"""A daemon that runs Argon2 at its lowest cost: ``python -m tests.support.quick_hash_daemon -c CONFIG``."""

import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

from argon2 import PasswordHasher

from callfs.cli.server import run_server

QUICK_HASHES = (sys.executable, "-m", "tests.support.quick_hash_daemon")
"""The launcher for tests that check many passwords, and not how long that takes."""

if __name__ == "__main__":
    with patch("callfs.auth.passwords._hasher", partial(PasswordHasher, time_cost=1, memory_cost=8, parallelism=1)):
        sys.exit(run_server(Path(sys.argv[2])))
