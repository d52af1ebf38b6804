"""
Checks that the recorded backups still exist. Everything in this module blocks, but never for long.

A missing path alone proves nothing: its disk may be unmounted, or a sandbox or container may hide it. A backup is
therefore *gone* only if its path still leads to the place where it was written. In all other cases it is *unseen*.
Some disks cannot be told apart, so a backup also counts as gone while a similar disk is mounted in its place.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from callfs.errors import StartupError
from callfs.jobs.health.last_backup import LastBackup
from callfs.runtime.disk_check import identify_place
from callfs.runtime.threads import start_thread

_WAIT_SECONDS = 2.0


class _Probe:
    """
    One check of a backup. It has a thread of its own, which a hung disk may block for good.

    :ivar exists: the result, or ``None`` if this node cannot tell.
    """

    def __init__(self, backup: LastBackup) -> None:
        self.exists: bool | None = None
        self.is_done = threading.Event()
        self.deadline = time.monotonic() + _WAIT_SECONDS
        try:
            start_thread("callfs-backup-probe", self._run, backup)
        except StartupError:
            self.is_done.set()

    def _run(self, backup: LastBackup) -> None:
        try:
            with suppress(OSError, ValueError):
                self.exists = _exists(backup)
        finally:
            self.is_done.set()


def _exists(backup: LastBackup) -> bool | None:
    try:
        for name in ("", *backup.entries):
            os.stat(f"{backup.destination}/{name}")
    except FileNotFoundError, NotADirectoryError:
        return False if backup.place and backup.place == identify_place(Path(backup.destination)) else None
    return True


class BackupPresence:
    """
    A node's view of its backups. Only one thread may use it at a time.

    :param now: returns the current timestamp.
    """

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._probes: dict[str, _Probe] = {}
        self._seen_at: dict[str, int] = {}

    def observe(self, read: Callable[[], Sequence[LastBackup]]) -> list[LastBackup]:
        """
        Return the recorded backups, with ``is_gone`` and ``last_seen_at``.

        :param read: returns the records.
        """
        found = self._check(records := read())
        # A running backup replaces the record, and then removes the backup that the old record has named.
        if any(each.is_gone for each in found) and (current := read()) != records:
            found = self._check(current)
        return found

    def _check(self, records: Sequence[LastBackup]) -> list[LastBackup]:
        # The timer's backup still counts if a later one by hand has replaced its record, and was then deleted.
        recorded = {each.destination for each in records}
        replaced = {
            each.destination: job
            for each in records
            if (job := each.last_scheduled) is not None and job.destination not in recorded
        }
        backups = {each.destination: each for each in (*records, *replaced.values())}
        self._probes = {path: probe for path, probe in self._probes.items() if not probe.is_done.is_set()}
        self._probes |= {path: _Probe(each) for path, each in backups.items() if path not in self._probes}
        self._seen_at = {path: self._seen_at.get(path, each.at) for path, each in backups.items()}
        found = [self._with_result(each) for each in records]
        gone = [each.destination for each in found if each.is_gone]
        return found + [self._with_result(replaced[path]) for path in gone if path in replaced]

    def _with_result(self, backup: LastBackup) -> LastBackup:
        probe = self._probes[backup.destination]
        probe.is_done.wait(max(0, probe.deadline - time.monotonic()))
        if (exists := probe.exists) is None:
            return replace(backup, last_seen_at=self._seen_at[backup.destination])
        if exists:
            self._seen_at[backup.destination] = self._now()
        return replace(backup, is_gone=not exists)
