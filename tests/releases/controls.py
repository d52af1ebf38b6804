"""
Lets the recorder and the tests steer a daemon through files, so that work can be stopped halfway and resumed.

Only a node with the directory ``controls`` beside its configuration is affected:

================  ========================================================================================
``run-JOB``       Runs a background job once. The node deletes the file afterward.
``hold-JOB``      Skips the job's other runs.
``stall``         Has one regular expression per line. A command whose ``repr`` matches never completes.
``commands``      Receives the ``repr`` of each command.
================  ========================================================================================

Such a node also has the limits below, and sweeps orphans without a grace period. The tests start
it with ``python -m tests.releases.controls -c CONFIG``.
"""

import re
import runpy
import sys
from functools import partial
from importlib import import_module
from pathlib import Path

from twisted.internet.defer import Deferred, inlineCallbacks, succeed
from twisted.internet.task import LoopingCall

from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.interface_proxies import with_methods
from callfs.runtime.periodic_job import PeriodicJob
from tests.releases.launcher import CENTURY, set_limit
from tests.support.waiting import eventually

_LIMITS = {
    "fs.copies.unfinished.LEASE_SECONDS": -86_400,  # After a long downtime, a node trusts only an earlier time.
    "fs.deliveries.FILE_SECONDS": CENTURY,
    "fs.failed_replacements.GUARD_SECONDS": CENTURY,
    "fs.handles.reservations.LIFETIME_SECONDS": CENTURY,
    "jobs.feed_trimming.MAX_AGE_SECONDS": 1,
    "jobs.notifications.rules._CONFIRM_SECONDS": 0,
    "jobs.notifications.rules.RESTART_SECONDS": 0,
    "jobs.stored_alarms.CORRUPTION_SECONDS": CENTURY,
}


class Controls:
    """The controls of a node, which must be created before it starts."""

    def __init__(self, node):
        self._node, self._directory = node, node.folder / "controls"
        self._directory.mkdir(exist_ok=True)

    def request(self, job):
        """Ask for a run of a job, and return the file that exists until it has ended."""
        (request := self._directory / f"run-{job}").touch()
        return request

    def run(self, *jobs):
        """Run some jobs, one after the other."""
        for job in jobs:
            request = self.request(job)
            eventually(lambda: not request.exists(), within_seconds=60, what=f"a run of {job}")  # noqa: B023

    def hold(self, *jobs):
        """Keep some jobs from running by themselves."""
        for job in jobs:
            (self._directory / f"hold-{job}").touch()

    def stall(self, *patterns):
        """Replace the patterns of the commands that never complete."""
        (self._directory / "stall").write_text("\n".join(patterns))

    @property
    def commands(self):
        """The ``repr`` of all commands that the node has applied or stalled, as one text."""
        return (self._directory / "commands").read_text()

    @property
    def stalled(self):
        """The number of commands that the node has stalled."""
        return len(list(self._directory.glob("stalled-*")))


def _control_jobs(directory):
    start, run = PeriodicJob.start, PeriodicJob._run

    @inlineCallbacks
    def run_if_requested(job):
        if (request := directory / f"run-{job.name}").exists():
            yield job._run_lock.run(run, job)
            request.unlink(missing_ok=True)

    def start_with_polling(job, *arguments, **options):
        start(job, *arguments, **options)
        LoopingCall(run_if_requested, job).start(0.1, now=False)

    PeriodicJob.start = start_with_polling
    PeriodicJob._run = lambda job: succeed(None) if (directory / f"hold-{job.name}").exists() else run(job)


def _control_commands(directory):
    adapters = import_module("callfs.daemon.layers.adapters")
    instrumented_store, file = adapters.instrumented_store, directory / "stall"
    stalled = []  # Otherwise the garbage collector closes the waiting coroutines, which then release their locks.

    def stalling_store(store, *arguments):
        def apply(command):
            with open(directory / "commands", "a") as commands:
                print(repr(command), file=commands)
            patterns = file.read_text().splitlines() if file.exists() else ()
            if not any(re.match(pattern, repr(command)) for pattern in patterns):
                return store.apply(command)
            (directory / f"stalled-{command.at}").touch()
            stalled.append(Deferred())
            return stalled[-1]

        return instrumented_store(with_methods(store, IMetadataStore, apply=apply), *arguments)

    adapters.instrumented_store = stalling_store


def _hurry_sweeps():
    jobs, orphans = import_module("callfs.daemon.layers.jobs"), import_module("callfs.jobs.maintenance.orphans")
    jobs.JanitorSettings = partial(jobs.JanitorSettings, sweep_grace_seconds=0)
    orphans.check_orphan_ratio = lambda *_: orphans.Verdict.OK
    import_module("callfs.jobs.maintenance.janitor").has_elapsed = lambda *_: True


def install(config_file):
    """Obey the controls in this process, if its node has any."""
    if (directory := config_file.with_name("controls")).exists():
        for name, value in _LIMITS.items():
            set_limit(*f"callfs.{name}".rsplit(".", 1), value)
        import_module("callfs.fs.deliveries").Deliveries.note.__defaults__ = (CENTURY,)
        _control_jobs(directory)
        _control_commands(directory)
        _hurry_sweeps()


if __name__ == "__main__":
    install(Path(sys.argv[-1]))
    runpy.run_module("tests.support.lasting_daemon", run_name="__main__")
