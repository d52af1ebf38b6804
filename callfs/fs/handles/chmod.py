"""
The rules for a session's ``chmod``, which may be deliberate or may only copy a local mode.

It never changes the readers of an existing entry. Copy tools set the mode of what they have just written, and
expect that to succeed. A closed mode for any other entry is somebody's attempt to hide it, so it fails.
"""

from collections.abc import Callable
from typing import NamedTuple

from twisted.logger import Logger

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.metadata.decisions.namespace.readers import BY_CHMOD, BY_UPLOAD, CHOSEN, copied_mode, needs_mark
from callfs.metadata.system_attributes import IGNORED_MODE
from callfs.metadata.vacancies import SAVE_TIME
from callfs.model import Inode
from callfs.sharing import is_private

_MAX_PATHS = 4096

_log = Logger()


class _Write(NamedTuple):
    """
    A session's latest write to an entry or into it.

    :param created_id: the ID of the entry, if the session has created it.
    :param has_set_time: whether the session has set the entry's time, as a copy tool does.
    """

    at: int
    created_id: str | None = None
    has_set_time: bool = False


class RecentWrites:
    """The entries that a session has lately written or written into. A mount's session lasts for days."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._writes: dict[str, _Write] = {}
        """The writes by path, oldest first."""

    def note(self, path: str, created: Inode | None = None) -> None:
        """Record a write to an entry, and thereby into its ancestors."""
        now = self._now()
        for each in (*paths.ancestors(path), path):
            earlier = self._writes.pop(each, _Write(now))
            # One upload can outlast the limit, and its directory is then still a new one.
            self._writes[each] = _Write(
                now, earlier.created_id, earlier.has_set_time and now < earlier.at + SAVE_TIME
            )
        if created is not None:
            self._writes[path] = _Write(now, created.id)
        while len(self._writes) > _MAX_PATHS:
            del self._writes[next(iter(self._writes))]

    def note_time(self, path: str) -> None:
        """Record that an entry gets a time. rsync sets a directory's time and mode before it writes into it."""
        self.note(path)
        self._writes[path] = self._writes[path]._replace(has_set_time=True)

    def note_move(self, source: str, destination: str, is_replacing: bool) -> None:
        """Record a move, which writes into two directories, but not to the entry itself."""
        write = self._writes.pop(source, None)
        self._writes.pop(destination, None)
        self.note(paths.parent(source))
        self.note(paths.parent(destination))
        if write is not None:
            self._writes[destination] = write._replace(created_id=None) if is_replacing else write

    def has_created(self, inode: Inode) -> bool:
        """Return whether an entry is a new one of this session."""
        write = self._recent(inode.path)
        return write is not None and write.created_id == inode.id

    def check_chmod(self, user: str, inode: Inode, mode: int) -> None:
        """Refuse a mode that is meant to hide an entry."""
        if not is_private(mode) or is_private(inode.mode) or self._recent(inode.path) or _is_repeated(inode, mode):
            return
        # rsync also visits unchanged files. Another user's, or one from a closed source, is not being hidden.
        directory = self._recent(paths.parent(inode.path))
        if directory and directory.has_set_time and (inode.owner != user or _mark(inode) in (BY_CHMOD, BY_UPLOAD)):
            self.note(paths.parent(inode.path))
            return
        raise PermissionDenied(
            f"chmod over SFTP cannot make {inode.path} private; use 'callfs chmod o-r' or the web UI"
        )

    def _recent(self, path: str) -> _Write | None:
        write = self._writes.get(path)
        return write if write is not None and self._now() < write.at + SAVE_TIME else None


def _is_repeated(inode: Inode, mode: int) -> bool:
    """Return whether an entry has ignored this very mode before. ``rsync -a`` sets it again in every run."""
    was_ignored = _mark(inode) == BY_CHMOD or (_mark(inode) != CHOSEN and not needs_mark(mode))
    return was_ignored and copied_mode(inode.mode, mode) == inode.mode


def _mark(inode: Inode) -> str | None:
    return (inode.headers or {}).get(IGNORED_MODE)


def log_if_ignored(user: str, path: str, requested: int, result: int) -> None:
    """Log a change of mode that asked for other readers."""
    if is_private(requested) != is_private(result):
        _log.info(
            "{path} keeps its readers although {user} set the mode {mode} over SFTP",
            event="sftp_mode_ignored",
            user=user,
            path=path,
            mode=f"{requested:04o}",
        )
