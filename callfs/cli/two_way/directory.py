"""Opens a local directory for a sync: its lock, its state, and the checks that it is the expected one."""

import hashlib
import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from time import monotonic, sleep

from callfs.cli.files.failures import UsageFailure
from callfs.cli.two_way import halts
from callfs.cli.two_way.disk import DATABASE, FORM_PROBE, INCOMING, STAGED, STATE, Disk
from callfs.cli.two_way.executor import Observer
from callfs.cli.two_way.locks import ANSWER, TURN, is_locked, locked
from callfs.cli.two_way.state import Database, State
from callfs.cli.two_way.status import STATUS, Status, read_status
from callfs.cli.two_way.trash import Trash, move_to_trash
from callfs.runtime.disk_check import forget_disk, require_disk, state_directory
from callfs.runtime.durable_files import make_directories, replace_durably
from callfs.runtime.file_status import exists, is_directory

_HANDOVER_SECONDS = 120
_RESUME_SECONDS = 10


class SyncDirectory:
    """
    The local side of a sync.

    :param starts_anew: whether the user has accepted that the state may not describe the files.
    :ivar is_new: whether it has no state yet.
    :ivar excludes: the patterns that :meth:`state` saves for later runs.
    :raises callfs.cli.two_way.halts.Halt: the directory may be unmounted.
    """

    def __init__(self, root: str, *, starts_anew: bool = False) -> None:
        if sys.getfilesystemencoding() != "utf-8":
            raise UsageFailure("file names must be in UTF-8; set LANG=C.UTF-8 or PYTHONUTF8=1")
        if exists(root) and not is_directory(root):
            raise UsageFailure(f"{root} is not a directory")
        self.root = root
        self._starts_anew = starts_anew
        self._database = os.path.join(root, DATABASE)
        self.is_new = not exists(self._database)
        self.excludes: tuple[str, ...] = ()
        require_disk(root)
        if self.is_new and not starts_anew and exists(_note_of(root)):
            raise halts.state_missing(root)

    def saved_excludes(self) -> list[str]:
        """Return the patterns of the last run."""
        if self.is_new:
            return []
        with closing(Database(self._database, is_read_only=True)) as store:
            return list(json.loads(dict(store.load("settings")).get("excludes", "[]")))

    @contextmanager
    def opened(self, *, uses_modes: bool) -> Iterator[Disk]:
        """Create what is missing, and lock the directory. A sync that cannot start leaves no state directory."""
        Path(self.root).mkdir(parents=True, exist_ok=True)
        for name in (STATE, INCOMING, STAGED, FORM_PROBE):
            make_directories(Path(self.root, name))
        disk = Disk(self.root, uses_modes=uses_modes)
        with locked(self.root, STATE):
            try:
                disk.check_features()
                yield disk
            finally:
                if self.is_new and not exists(self._database):
                    _remove_unused(self.root)

    @contextmanager
    def borrowed(self, *, uses_modes: bool) -> Iterator[Disk]:
        """Take the turn from the sync that is running. Afterwards, wait until its status shows the result."""
        try:
            with locked(self.root, ANSWER), locked(self.root, TURN, _HANDOVER_SECONDS):
                yield Disk(self.root, uses_modes=uses_modes)
        finally:
            deadline = monotonic() + _RESUME_SECONDS
            while (status := asking_sync(self.root)) and status.is_paused and monotonic() < deadline:
                sleep(0.05)

    def make_private(self) -> None:
        """Keep other local users out of the directory."""
        os.chmod(self.root, os.stat(self.root).st_mode & 0o7700)

    @contextmanager
    def state(self, disk: Disk, remote_root: str, *, is_read_only: bool = False) -> Iterator[State]:
        """Load the state, after checking that it belongs to this pair of directories."""
        disk.check()
        is_in_memory = is_read_only and self.is_new
        birth = "" if is_in_memory else self._birth(disk)
        with closing(Database(":memory:" if is_in_memory else self._database, is_read_only=is_read_only)) as store:
            state = State(store, (lambda: None) if is_read_only else disk.flush)
            if (known := state.settings.get("root", remote_root)) != remote_root:
                raise halts.other_root(self.root, known or "/")
            # A copy has other inodes. So has a restored backup, even at the same path.
            identity = "" if is_in_memory else str(os.stat(self._database).st_ino)
            is_reused = bool(birth) and state.settings.get("birth", birth) != birth
            if is_reused or state.settings.get("identity", identity) != identity:
                if not self._starts_anew:
                    raise halts.state_copied(self.root)
                for path in list(state.base):
                    state.void(path)
            is_first = "root" not in state.settings
            state.settings.put("root", remote_root)
            state.settings.put("identity", identity)
            if birth:
                state.settings.put("birth", birth)
            state.settings.put("excludes", json.dumps(self.excludes) if self.excludes else None)
            if not is_read_only:
                if is_first or "excludes" in state.settings.changed:
                    state.commit()
                if is_first:
                    disk.note(DATABASE)
                    disk.flush()
                self._leave_note()
            yield state

    def _birth(self, disk: Disk) -> str:
        """
        Return what tells the database from a restored one with the same inode, if the file system has that.

        No connection may be open, because closing the file would release its locks.
        """
        if not exists(self._database):
            Path(self._database).touch()
        entry = disk.status(DATABASE)
        identity = 0 if entry is None else disk.identify(DATABASE, entry)
        return str(identity) if identity > 0 else ""

    def _leave_note(self) -> None:
        if not exists(note := _note_of(self.root)):
            make_directories(note.parent)
            replace_durably(note, os.fsencode(os.path.realpath(self.root)) + b"\n", 0o600)


def asking_sync(root: str) -> Status | None:
    """Return the status of a directory's running sync, if it takes answers."""
    status = read_status(root)
    is_current = status.is_paused or is_locked(root, TURN)
    return status if status.asks and is_current and is_locked(root, STATE) else None


def tidy(disk: Disk, state: State, observer: Observer, *, is_complete: bool) -> None:
    """Bound the trash, and after a complete pass delete the remains of interrupted downloads."""
    trash = Trash(disk, state, on_freed=observer.freed)
    # The earlier of two clocks, so that one wrong clock destroys nothing.
    trash.expire(min(time.time(), state.settings.get("server_time", 0)))
    trash.make_room()
    state.commit()
    for name in os.listdir(disk.locate(INCOMING)) if is_complete else ():
        os.unlink(disk.locate(f"{INCOMING}/{name}"))


def forget(root: str) -> bool:
    """Delete the state of a directory, but keep its trash. Return whether there was any."""
    note, database = _note_of(root), os.path.join(root, DATABASE)
    was_known = exists(note) or exists(database)
    with ExitStack() as stack:
        if is_directory(os.path.join(root, STAGED)):
            stack.enter_context(locked(root, STATE))
            stack.enter_context(locked(root, TURN))
            disk = Disk(root)
            for name in os.listdir(disk.locate(STAGED)):
                move_to_trash(disk, f"{STAGED}/{name}", name, time.time())
        for path in (f"{database}-wal", f"{database}-shm", database, os.path.join(root, STATUS), note):
            with suppress(FileNotFoundError):
                os.unlink(path)
    forget_disk(root)
    return was_known


def _remove_unused(root: str) -> None:
    """Delete the state directory unless it has a trash, because a sync of the parent would skip this one."""
    with suppress(OSError):
        for name in (STATUS, TURN, ANSWER):
            Path(root, name).unlink(missing_ok=True)
        for name in (INCOMING, STAGED, FORM_PROBE, STATE):
            os.rmdir(os.path.join(root, name))


def _note_of(root: str) -> Path:
    """Return the file, outside the directory, whose existence says that the directory has been synced."""
    return state_directory() / f"two-way-{hashlib.sha256(os.fsencode(os.path.realpath(root))).hexdigest()[:16]}"
