"""Reading a whole file holds it in memory once."""

import gc
import os
import sys
import tracemalloc
from contextlib import suppress

import pytest

from callfs.client import Client, ContentDamaged
from callfs.client.downloads import Download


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


@pytest.mark.parametrize("transport", ["http"], indirect=True)
def test_a_failed_read_is_collected_quietly(daemon, home, monkeypatch):
    def fail(_download):
        error = ContentDamaged("its traceback is a cycle, and holds views of the buffer")
        raise error

    with Client(daemon.origin, daemon.keys["alice"]) as files:
        files.write(f"{home}/file", b"content")
        monkeypatch.setattr(Download, "_verify", fail)
        monkeypatch.setattr(sys, "unraisablehook", (ignored := []).append)
        with suppress(ContentDamaged):
            files.read(f"{home}/file")
        gc.collect()
    assert ignored == []
