"""The section on pandas of the page on clients."""

import pytest

from tests.support.manual import block, shown

PARTITIONS = """
sales.to_parquet("callfs://default/home/alice/by-year", partition_cols=["year"])
assert pd.read_parquet("callfs://default/home/alice/by-year", filters=[("year", "=", 2026)])["amount"].sum() == 50
"""
# Arrow's threads release a Python file after the read has returned. If the interpreter is finalizing by then, the
# process aborts, whichever library has opened the file (Apache Arrow issue 34314).
EXIT = "import os, sys; sys.stdout.flush(); os._exit(0)"


@pytest.mark.tools
def test_parquet(server):
    code = block("clients", "import pandas")
    server.as_member().write("example.py", code + PARTITIONS + EXIT)
    server.run("python3 example.py")
    assert server.output == shown("clients", code)
