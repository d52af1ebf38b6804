"""
Upgrades a self-contained file whose node has an SQLite store, so that a failure undoes the upgrade.

1. Stop the service, lock the database, and save the metadata.
2. Switch the links and units.
3. Unlock the database, and start the service. The node discards the copy when it becomes ready.
4. If the start fails and the copy still exists, restore it, and then the links and units.

The copy counts only together with a completed switch of the link, and the database stays locked from the copying to
the switch. :mod:`callfs.offline.saved_metadata` keeps the changes of a previous program that is run by hand later.
The journal survives a reboot, so the next run continues after an interruption at any point.
"""

import pwd
import time
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import NoReturn

from callfs.cli.setup import systemd
from callfs.cli.setup.service.journal import Journal, Store
from callfs.cli.setup.service.program import CURRENT
from callfs.cli.setup.systemd import BACKUP, SERVICE, StillRunning, systemctl
from callfs.config.loader import load
from callfs.config.sources import ConfigurationError
from callfs.metadata.sqlite.file_lock import FileLock
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_metadata import SavedMetadata, saved_metadata_of
from callfs.runtime.disk_space import free_bytes
from callfs.runtime.file_owner import acting_as
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import size_text

_SOCKET = "callfs.socket"
_SPARE_BYTES = 16 << 20


class RolledBack(CommandFailed):
    """An installation has failed, and the previous one is running again."""

    @classmethod
    def after(cls, failure: BaseException) -> RolledBack:
        """Return the error with the text and the notes of the failure."""
        error = cls(str(failure))
        for note in (*getattr(failure, "__notes__", ()), "The previous installation is running again."):
            error.add_note(note)
        return error


def start_failure(program: str, started_at: float) -> CommandFailed:
    """Return the error for a failed start, with the end of the service's log."""
    failure = CommandFailed(f"the service did not start with CallFS {program}")
    for line in systemd.recent_log(SERVICE, started_at):
        failure.add_note(f"  {line}")
    return failure


def find_store() -> Store | None:
    """Return the service's store if it is an SQLite database that can be saved."""
    service = systemd.read_unit(SERVICE)
    try:
        config = load(service.directory / service.config_file, service.environment, service.directory).config
    except ConfigurationError:  # for example, a credential exists only while the service runs
        return None
    if (copy := saved_metadata_of(config)) is None or not exists(copy.database):
        return None
    root = config.backend.localfs_root_path
    return Store(str(copy.database), None if root is None else str(root), service.user)


class Upgrade:
    """
    The steps before and after the switch of the links and units. Creating it changes nothing.

    :param program: the name of the new program.
    :param starts: whether to start the service even if it was stopped.
    """

    def __init__(self, program: str, journal: Journal, store: Store, starts: bool) -> None:
        self._program = program
        self._journal = journal
        self._store = store
        self._copy = SavedMetadata(Path(store.database), None if store.root is None else Path(store.root))
        self._account = pwd.getpwnam(store.user)
        self._lock = FileLock(self._copy.database)
        self._is_locked = False
        self._is_switching = False
        service = systemd.read_unit(SERVICE)
        self.starts = (
            starts
            or service.is_running
            or (service.has_failed and self.is_pending)
            or (journal.starts_service and not self.has_been_ready)
        )

    @property
    def is_pending(self) -> bool:
        """Whether the link is switched, and the node has not been ready since."""
        return self._journal.has_changed(CURRENT) and self._copy.is_saved

    @property
    def is_rolling_back(self) -> bool:
        """Whether a return to the previous version was interrupted."""
        return self._copy.is_restoring

    @property
    def has_been_ready(self) -> bool:
        """Whether the link is switched, and the node has been ready since."""
        return self._journal.has_changed(CURRENT) and not (self._copy.is_saved or self._copy.is_restoring)

    @property
    def directory(self) -> Path:
        """The directory of the saved metadata."""
        return self._copy.directory

    def require_space(self) -> None:
        """Raise :class:`CommandFailed` unless there is room for the copy, and as much again for the migration."""
        needed, free = 2 * self._copy.size + _SPARE_BYTES, free_bytes(self.directory.parent)
        if free < needed:
            raise CommandFailed(
                f"the upgrade needs {size_text(needed)} in {self.directory.parent} to save and migrate the "
                f"metadata, but only {size_text(free)} is free; free some space, and run the command again"
            )

    def prepare(self) -> None:
        """Stop the service, and save the metadata. The database stays locked until :meth:`start`."""
        self._forget_earlier_upgrade()
        self._journal.begin_upgrade(self._store, self.starts)
        self._is_switching = True
        self._stop_and_lock()
        self._forget_earlier_upgrade()  # its node may have become ready just before it stopped
        if not self.is_pending:  # otherwise the copy is that of the last version that was ready
            with self._as_service():
                self._copy.save()

    def _forget_earlier_upgrade(self) -> None:
        """Make the present version the one to return to, if its upgrade succeeded after the setup had ended."""
        if self.has_been_ready:
            self._journal.keep_changes()

    def abort(self, failure: BaseException) -> None:
        """
        Undo the upgrade if a step between :meth:`prepare` and :meth:`start` has failed.

        :raises RolledBack: the previous version is running again.
        """
        if not self._is_switching:
            return
        self._is_switching = False
        try:
            self._undo()
        except Exception as error:
            failure.add_note(rollback_failure(error))
            return
        if self.starts and isinstance(failure, Exception):
            raise RolledBack.after(failure) from None
        failure.add_note("The previous installation is in effect again.")

    def start(self) -> None:
        """
        Start the service if that is wanted, or wait for the start that is in progress.

        :raises RolledBack: it failed before it was ready.
        """
        # A reload makes systemd forget that a starting node has extended its timeout, and end that node.
        is_left_alone = not self._is_switching and systemd.read_unit(SERVICE).pid != 0
        if not is_left_alone:
            systemctl("daemon-reload")
        if self._is_switching:
            _stop()  # the previous program may have been started meanwhile
            self._unlock()
            self._is_switching = False
        if self.starts:
            self._journal.begin_upgrade(self._store, starts_service=True)
            self._start_or_roll_back()
        if is_left_alone:
            systemctl("daemon-reload")
        systemctl("try-restart", "callfs-sync@*.service")
        if not self.is_pending:
            self._journal.finish()

    def _start_or_roll_back(self) -> None:
        started_at = time.time()
        try:
            systemctl("start", SERVICE)
        except StillRunning:
            raise CommandFailed(
                "the service is still starting, and was left alone; 'systemctl status callfs' says why. The next "
                "run waits for it again, and returns to the previous version if it fails or is stopped meanwhile"
            ) from None
        except CommandFailed:
            self.roll_back(start_failure(self._program, started_at))

    def roll_back(self, failure: CommandFailed) -> NoReturn:
        """Return to the previous version unless the node has been ready. Raise the failure with the result."""
        try:
            if self.is_pending or self.is_rolling_back:
                self._stop_and_lock()
            # systemd keeps restarting the service, so only the state under the lock counts.
            if can_return := self.is_pending or self.is_rolling_back:
                self._undo()
            else:
                self._unlock()
                systemctl("start", "--no-block", SERVICE)
        except Exception as error:
            failure.add_note(rollback_failure(error))
            raise failure from None
        if can_return:
            raise RolledBack.after(failure) from None
        failure.add_note(
            "This version stays installed, because the node has been ready and may have accepted changes. To go "
            "back, restore the backup from before the upgrade."
        )
        raise failure from None

    def _undo(self) -> None:
        """Restore the metadata and the program, and start that if the service should run."""
        if self._is_locked:  # otherwise this run has changed nothing
            if self.is_pending or self.is_rolling_back:
                with self._as_service():
                    self._copy.restore()
            self._journal.undo()
            systemctl("daemon-reload")
            _stop()  # the new program may have been started meanwhile
            with self._as_service():
                self._copy.discard()
            self._unlock()
        if self.starts:
            systemctl("start", SERVICE)
        if not self.is_pending:
            self._journal.finish()

    def _stop_and_lock(self) -> None:
        _stop()
        with self._as_service():
            self._lock.acquire()
        self._is_locked = True

    def _unlock(self) -> None:
        self._lock.release()
        self._is_locked = False

    def _as_service(self) -> AbstractContextManager[None]:
        """Work with the rights of the service's user, who owns the directory and could plant symlinks in it."""
        return acting_as(self._account.pw_uid, self._account.pw_gid)


def _stop() -> None:
    systemctl("stop", BACKUP)  # the next backup reuses the content that this one has copied
    with suppress(CommandFailed):  # it may be masked
        systemctl("stop", _SOCKET)  # a connection would start the service
    systemctl("stop", SERVICE)


def rollback_failure(error: Exception) -> str:
    """Return the note for a return that has failed."""
    return f"The return to the previous installation failed too: {error}. See 'journalctl -u callfs'."
