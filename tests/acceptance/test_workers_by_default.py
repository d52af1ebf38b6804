"""The processes of a node that is told nothing of them: as many workers as there are cores."""

from __future__ import annotations

import os
import signal
import sys
from functools import partial
from pathlib import Path

from callfs.runtime.cores import usable_cores
from tests.acceptance.conftest import StartDaemon
from tests.acceptance.test_workers import imports_once, workers
from tests.support.daemon import Daemon
from tests.support.procfs import children
from tests.support.waiting import eventually

DEFAULT = {"server": {"workers": "auto"}}
SERVER = "import os, sys, ctypes; {before}; from callfs.cli import main; main(['server', *sys.argv[1:]])"
ADOPTS = "ctypes.CDLL(None).prctl(36, 1)"
"""Processes whose parent has ended become its children, as those of process 1 do."""
NO_PROCESSES = "sys.executable = '/nowhere'; os.fork = lambda: os.open(sys.executable, 0)"


def test_one_for_each_core(start_daemon: StartDaemon) -> None:
    """They are replaced with the process that they are forked from, and leave nothing to process 1."""
    program = SERVER.format(before=ADOPTS)
    daemon = start_daemon(DEFAULT, launcher=(sys.executable, "-c", program))
    wanted = min(usable_cores(), 8) if usable_cores() > 1 else 0
    killed = set(workers(daemon))
    assert len(killed) == wanted
    assert imports_once(daemon)
    for fork_server in children(daemon.pid):
        os.kill(fork_server, signal.SIGKILL)
    eventually(partial(has_only_others, daemon, wanted, killed), what="new workers alone")
    daemon.client().stored("/f", b"content")
    assert daemon.terminate() == 0


def has_only_others(daemon: Daemon, wanted: int, killed: set[int]) -> bool:
    """Whether all workers are there, and not even the exit status is left of these."""
    found = set(workers(daemon))
    return len(found) == wanted and not any(Path(f"/proc/{worker}").exists() for worker in killed)


def test_where_no_process_can_start(start_daemon: StartDaemon) -> None:
    """By itself a node then serves everything in one process, and says why; with a number it doesn't start."""
    program = SERVER.format(before=NO_PROCESSES)
    daemon = start_daemon(DEFAULT, launcher=(sys.executable, "-c", program), secure=True)
    for version in (1, 3):
        client = daemon.client(version=version)
        client.stored(f"/f{version}", b"content")
        client.close()
    assert children(daemon.pid) == []
    reasons = [event["reason"] for event in daemon.events() if event.get("event") == "workers_unavailable"]
    assert len(reasons) == (usable_cores() > 1)
    assert all("/nowhere" in reason for reason in reasons)
    assert daemon.terminate() == 0
    daemon.write_config({"server": {"workers": 2}})
    status, said = daemon.refuses_to_start()
    assert status == 1
    assert "the worker processes can't start: [Errno 2] No such file or directory: '/nowhere'" in said
