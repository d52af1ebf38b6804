"""
A pytest process that collects once, and then runs single tests on request. This module is also its plugin.

The tests run in a forked child, which keeps package fixtures such as the shared daemon between requests. A child
that hangs, crashes or is left in a bad state is replaced by another fork.
"""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import NamedTuple

import pytest
from _pytest.runner import runtestprotocol

from tests.mutants.probe import CAPACITY, VARIABLE

GRACE_SECONDS = 30
"""The time that a child gets to clean up before it is killed."""


class WorkerFailed(Exception):
    """The pytest process ended, usually because it could not collect the tests."""


class Result(NamedTuple):
    """One run of a test. The outcome is ``passed``, ``failed``, ``skipped`` or ``died``."""

    outcome: str
    seconds: float
    affected_by: frozenset[int]


class Worker:
    """The runner's end of a pytest process in the instrumented copy."""

    def __init__(self, copy: Path, number: int, options: tuple[str, ...]) -> None:
        self._switches, self._log = copy.parent / f"{number}.switches", copy.parent / f"{number}.log"
        self._switches.write_bytes(bytes(2 * CAPACITY))
        self._pipe, theirs = Pipe()
        environment = {
            **os.environ,
            VARIABLE: str(self._switches),
            "MUTANT_PIPE": str(theirs.fileno()),
            "PYTHONPATH": str(copy),  # takes precedence over the editable installation
            "PYTEST_XDIST_WORKER": f"gw{14 - number}",  # selects a range of ports that `make test` uses last
        }
        with theirs, self._log.open("w") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "pytest", "-p", __name__, f"--basetemp={copy.parent}/{number}", *options],
                cwd=copy,
                env=environment,
                stdout=log,
                stderr=log,
                pass_fds=[theirs.fileno()],
                start_new_session=True,  # on Ctrl-C, the runner ends the workers in an orderly way
            )

    def collect(self) -> list[str]:
        """Wait until the worker is ready, and return the IDs of its tests."""
        tests, self._child = self._receive(), self._receive()
        return tests

    def run(self, test: str, timeout: float, mutant: int | None = None) -> Result:
        """Run a test with at most one mutant."""
        state, started = bytearray(2 * CAPACITY), time.monotonic()
        if mutant is not None:
            state[mutant] = 1
        with self._switches.open("r+b", buffering=0) as file:
            file.write(state)
            outcome = self._request((test, timeout), timeout)
            flags = os.pread(file.fileno(), CAPACITY, CAPACITY)
            os.pwrite(file.fileno(), bytes(CAPACITY), 0)
        return Result(outcome, time.monotonic() - started, frozenset(n for n, flag in enumerate(flags) if flag))

    def restart(self) -> None:
        """Replace the child and its fixtures."""
        self._request(None, 0)

    def close(self) -> None:
        """Tear down the fixtures and end the process."""
        with suppress(OSError, WorkerFailed, AttributeError):  # it may have ended, or have no child yet
            self.restart()
        self._process.kill()
        self._process.wait()
        self._pipe.close()

    def _request(self, request: tuple[str, float] | None, timeout: float) -> str:
        self._pipe.send(request)
        if not self._pipe.poll(timeout + GRACE_SECONDS):
            os.kill(self._child, signal.SIGKILL)
        reply = self._receive()
        if isinstance(reply, int):  # a new child announces its process ID
            self._child = reply
            return "died"
        return reply

    def _receive(self):
        try:
            return self._pipe.recv()
        except EOFError, ConnectionError:
            raise WorkerFailed(self._log.read_text()[-5000:]) from None


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool:
    """Fork one child at a time, until the runner has gone."""
    if session.testsfailed:
        raise session.Interrupted("errors during collection")
    pipe = Connection(int(os.environ["MUTANT_PIPE"]))
    items, runner = {item.nodeid: item for item in session.items}, os.getppid()
    pipe.send(list(items))
    while child := os.fork():
        os.waitpid(child, 0)
        if os.getppid() != runner:
            return True
    with suppress(EOFError, ConnectionError):
        pipe.send(os.getpid())
        while request := pipe.recv():
            pipe.send(_run(items[request[0]], request[1]))
    return True


def _run(item: pytest.Item, timeout: float) -> str:
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("timeout"))
    signal.setitimer(signal.ITIMER_REAL, timeout)
    item.session._setupstate.teardown_exact(item)  # the previous test may have been in another package
    # With the package as the next item, all narrower fixtures are torn down, so none carries a mutant's effects.
    reports = runtestprotocol(item, log=False, nextitem=item.getparent(pytest.Package))
    outcomes = {report.outcome for report in reports}
    signal.setitimer(signal.ITIMER_REAL, 0)
    vars(item).pop("_excinfo", None)  # pytest would report a unittest's further errors in its next run
    return next(each for each in ("failed", "skipped", "passed") if each in outcomes)
