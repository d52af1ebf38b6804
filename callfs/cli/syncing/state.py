"""Saves the progress of a sync: on the target server, or in a file for a local target."""

import hashlib
import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from typing import Any, Protocol

import click

from callfs.cli.files.failures import EXPECTED_ERRORS, UsageFailure, hint
from callfs.cli.syncing.task import Task
from callfs.client import Client, ContentChanged, FileNotFound, NotADirectory, PreconditionFailed, SyncState
from callfs.runtime import file_status
from callfs.runtime.disk_check import state_directory
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.portable import local_os, lock

HEARTBEAT_SECONDS = 15.0


class TakenOver(ContentChanged):
    """The target no longer belongs to this process."""


class StateStore(Protocol):
    """The place of one target's state."""

    def load(self) -> SyncState | None:
        """Return the saved state, if there is one."""

    def save(self, state: SyncState, *, take_over: bool = False) -> None:
        """
        Save the state durably. The target directory must exist.

        :param take_over: whether to start a session.
        :raises TakenOver: another process has the target, or the directory was replaced.
        """

    def forget(self) -> bool:
        """Delete the state. Return whether there was one."""


def store_of(task: Task) -> StateStore:
    """Return the store for a task's target."""
    if isinstance(task.target, str):
        return LocalStore(task.target)
    return RemoteStore(task.servers.client(task.target), task.target.path)


class RemoteStore:
    """The state of a directory on a server, which keeps it with the directory and reports its lag."""

    def __init__(self, client: Client, path: str) -> None:
        self._client = client
        self._path = path

    def load(self) -> SyncState | None:
        """See :meth:`StateStore.load`."""
        try:
            return self._client.sync_state(self._path)
        except FileNotFound, NotADirectory:
            return None

    def save(self, state: SyncState, *, take_over: bool = False) -> None:
        """See :meth:`StateStore.save`."""
        try:
            self._client.save_sync_state(self._path, state, take_over=take_over)
        except PreconditionFailed as error:
            raise TakenOver(str(error)) from error
        except (FileNotFound, NotADirectory) as error:
            raise TakenOver(f"the target {self._path} was moved or deleted") from error

    def forget(self) -> bool:
        """See :meth:`StateStore.forget`."""
        exists = self._client.sync_state(self._path) is not None
        self._client.forget_sync_state(self._path)
        return exists


class LocalStore:
    """The state of a local directory. It is under ``~/.local/state/callfs``, so that the directory stays a copy."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        name = hashlib.sha256(os.fsencode(os.path.realpath(directory))).hexdigest()[:32]
        self._path = state_directory() / "sync" / f"{name}.json"
        self._root: os.stat_result | None = None

    def load(self) -> SyncState | None:
        """See :meth:`StateStore.load`."""
        try:
            return SyncState(**json.loads(self._path.read_bytes()))
        except FileNotFoundError, NotADirectoryError:
            return None
        except (ValueError, TypeError) as error:
            raise UsageFailure(f"{self._path} is damaged; run this command once with --forget") from error

    def save(self, state: SyncState, *, take_over: bool = False) -> None:
        """See :meth:`StateStore.save`."""
        if take_over:
            self._lock()
            with hint(
                FileNotFoundError, "mount its disk, or start anew by running this command once with --forget"
            ):
                descriptor = local_os.open(self._directory, os.O_RDONLY | local_os.O_DIRECTORY)
            # While the directory is open, a new one cannot get its inode number.
            click.get_current_context().call_on_close(lambda: os.close(descriptor))
            self._root = local_os.fstat(descriptor)
        elif not (
            self._root
            and file_status.is_directory(self._directory)
            and os.path.samestat(self._root, local_os.stat(self._directory))
        ):
            raise TakenOver(f"the target {self._directory} was moved, deleted or unmounted")
        replace_durably(self._path, json.dumps(asdict(state)).encode())

    def forget(self) -> bool:
        """See :meth:`StateStore.forget`."""
        if exists := file_status.exists(self._path):
            self._lock()
            self._path.unlink()
        return exists

    def _lock(self) -> None:
        """Lock the state until the command ends."""
        with hint(OSError, "set XDG_STATE_HOME to a directory for the state of the sync"):
            local_os.makedirs(self._path.parent, 0o700, exist_ok=True)
            file = click.get_current_context().with_resource(self._path.with_suffix(".lock").open("ab"))
        try:
            lock(file.fileno())
        except BlockingIOError:
            raise TakenOver(f"callfs sync --watch is running for {self._directory}; stop it first") from None


class Session:
    """
    The state of a running sync, whose store has accepted it.

    :ivar state: the state that was saved last.
    :ivar current_seconds: the monotonic time at which the target last had all changes, if it has had them.
    :ivar saved_seconds: the monotonic time of the last save.
    """

    def __init__(self, store: StateStore, state: SyncState) -> None:
        self._store = store
        self._lock = threading.Lock()
        self.state = state
        self.current_seconds: float | None = None
        self.saved_seconds = time.monotonic()

    def save(self, **changes: Any) -> None:
        """Change fields of the state, and save it with the present lag."""
        with self._lock:
            lag = None if self.current_seconds is None else time.monotonic() - self.current_seconds
            state = replace(self.state, lag_seconds=lag, **changes)
            self._store.save(state)
            self.state, self.saved_seconds = state, time.monotonic()

    @contextmanager
    def heartbeat(self) -> Iterator[None]:
        """Keep reporting during the block, so that the target can tell a long transfer from a dead process."""
        stopped = threading.Event()

        def run() -> None:
            while not stopped.wait(HEARTBEAT_SECONDS):
                if time.monotonic() - self.saved_seconds >= HEARTBEAT_SECONDS:
                    with suppress(*EXPECTED_ERRORS):  # the next save of the main thread meets the same error
                        self.save()

        threading.Thread(target=run, name="callfs-heartbeat", daemon=True).start()
        try:
            yield
        finally:
            stopped.set()
