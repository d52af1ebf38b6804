"""The section on pandas of the page on clients."""

import subprocess
import sys

import pytest

from tests.acceptance.conftest import start_daemon
from tests.support.manual import block, shown

__all__ = ["start_daemon"]

PARTITIONS = """
sales.to_parquet("callfs://default/home/alice/by-year", partition_cols=["year"])
assert pd.read_parquet("callfs://default/home/alice/by-year", filters=[("year", "=", 2026)])["amount"].sum() == 50
"""


@pytest.mark.tools
def test_parquet(start_daemon, tmp_path):
    daemon, home = start_daemon(), {"HOME": str(tmp_path)}
    key = daemon.keys["alice"]
    login = [sys.executable, "-m", "callfs", "login", daemon.origin]
    subprocess.run(login, input=key, text=True, env=home, check=True, timeout=60)
    code = block("clients", "import pandas")
    command = [sys.executable, "-c", code + PARTITIONS]
    done = subprocess.run(command, env=home, capture_output=True, text=True, timeout=100)
    assert (done.stdout, done.stderr, done.returncode) == (shown("clients", code), "", 0)
