"""SIGINT and SIGTERM end a command whatever it is doing, and nothing stays locked or half written."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.waiting import eventually

BUSY = """
import sqlite3, sys, threading, time
from pathlib import Path
from callfs.cli.interrupt import cleanup_on_signal, exit_on_signals

exit_on_signals("test")
threading.Thread(target=time.sleep, args=(600,)).start()  # as a pool's thread that has work
with cleanup_on_signal(Path(sys.argv[1]).unlink):
    print("busy", flush=True)
    sqlite3.connect(":memory:").execute(
        "WITH RECURSIVE n (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n"
    ).fetchall()
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_busy_in_every_thread(tmp_path: Path, number: signal.Signals) -> None:
    """Neither a long query on the main thread nor a thread that sleeps holds the end up; half a file is removed."""
    half = tmp_path / "half"
    half.touch()
    with subprocess.Popen(
        [sys.executable, "-c", BUSY, str(half)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "busy\n"
        process.send_signal(number)
        _, told = process.communicate(timeout=20)
    assert process.returncode == 128 + number
    assert told == "\ncallfs test: interrupted\n"
    assert not half.exists()


LEAVING = """
import os, signal, threading
from callfs.cli.interrupt import cleanup_on_signal, exit_on_signals

cleaning, left = threading.Event(), threading.Event()

def clean_up():
    cleaning.set()
    left.wait(0.5)

exit_on_signals("test")
with cleanup_on_signal(clean_up):
    os.kill(os.getpid(), signal.SIGTERM)
    cleaning.wait()
print("done", flush=True)
left.set()
"""


def test_no_success_during_the_clean_up() -> None:
    """A command whose result is being removed doesn't come to the line that says that it is there."""
    process = subprocess.run([sys.executable, "-c", LEAVING], capture_output=True, text=True, timeout=20)
    assert (process.returncode, process.stdout) == (128 + signal.SIGTERM, "")


def test_an_import_that_waits_for_its_input(tmp_path: Path) -> None:
    """An import from a terminal ends with Ctrl-C, and its store can be used at once."""
    daemon = Daemon(tmp_path)
    command = [sys.executable, "-m", "callfs", "metadata", "import", "-", "-c", str(daemon.config_path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=child_environment()
    ) as process:
        eventually(lambda: any(tmp_path.rglob("*.sqlite3-lock")))
        process.send_signal(signal.SIGINT)
        assert process.wait(20) == 128 + signal.SIGINT
    daemon.start()
