"""Reading a whole file holds it in memory once."""

import os
import tracemalloc

import pytest

from callfs.client import Client


@pytest.mark.parametrize("transport", ["http"], indirect=True)
def test_the_content_is_not_copied(daemon, home):
    content = os.urandom(3_000_000)
    with Client(daemon.origin, daemon.keys["alice"]) as files:
        files.write(f"{home}/large", content)
        tracemalloc.start()
        try:
            assert files.read(f"{home}/large") == content
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak_bytes < 1.5 * len(content)
