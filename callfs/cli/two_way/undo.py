"""Asks the server's history what it keeps, and which rollbacks undo the changes that a sync has sent."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from callfs.cli.files.common import utc_time
from callfs.cli.two_way.server import Server
from callfs.client import AuthenticationFailed, CallFSError, HistoryItem, Me
from callfs.runtime.portable import quote

_MAX_ROLLBACKS = 3


@dataclass(frozen=True, kw_only=True)
class Undo:
    """
    The way to undo the deletions and overwrites that were sent.

    :ivar files: their number.
    :ivar rollbacks: the options of each ``callfs rollback``, in the order in which to run them.
    :ivar missing: the paths that these do not restore.
    :ivar earlier: the number of other files that the same key deleted or overwrote before.
    :ivar new_files: the number of files that were created within a day, which a rollback leaves in place.
    :ivar is_known: whether the history could be read.
    """

    files: int = 0
    rollbacks: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    earlier: int = 0
    new_files: int = 0
    is_known: bool = True


def kept_history(server: Server, directory: str) -> tuple[bool, bool]:
    """Return whether a directory is known to keep its deleted files, and whether it keeps overwritten ones."""
    try:
        history = server.client.policy(server.locate(directory)).effective_history
    except AuthenticationFailed:
        raise
    except CallFSError:
        return False, False
    return bool(history.get("keep")), bool(history.get("keep") and history.get("overwrites"))


def find_undo(server: Server, paths: Collection[str], since: float) -> Undo:
    """Return how to undo what this key has done to some files after a time on the server's clock."""
    if not paths:
        return Undo()
    try:
        return _find_undo(server, frozenset(paths), datetime.fromtimestamp(max(since, 0), UTC))
    except CallFSError:
        return Undo(files=len(paths), is_known=False)


@lru_cache(maxsize=1)  # every pass needs it while a question is open
def _find_undo(server: Server, paths: frozenset[str], since: datetime) -> Undo:
    me = server.client.me()
    first: dict[str, HistoryItem] = {}
    earlier = set()
    for item in server.client.history(server.locate(""), recursive=True):
        if item.entry.is_directory or not _is_by(me, item):
            continue
        path = server.relative(item.entry.path)
        if path not in paths or item.retained_at <= since:
            earlier.add(path)
        elif path not in first or item.retained_at < first[path].retained_at:
            first[path] = item
    # A rollback treats the files that were created after its time as new, so those need one with a later time.
    times: list[datetime] = []
    remaining = list(first.values())
    while remaining and len(times) < _MAX_ROLLBACKS:
        times.append(time := min(item.retained_at for item in remaining) - timedelta(microseconds=1))
        remaining = [
            item
            for item in remaining
            if item.written_at is not None
            and time < item.written_at < item.retained_at
            and _is_written_by(me, item)
        ]
    device = f"--key {quote(me.key_id)}" if me.key_id else f"--user {quote(me.user)}"
    return Undo(
        files=len(paths),
        rollbacks=tuple(f"{device} --to {utc_time(time)}" for time in reversed(times)),
        missing=tuple(sorted(paths - first.keys() | {server.relative(item.entry.path) for item in remaining})),
        earlier=len(earlier - paths),
    )


def _is_by(me: Me, item: HistoryItem) -> bool:
    return item.device is not None and (item.device.user, item.device.key_id) == (me.user, me.key_id)


def _is_written_by(me: Me, item: HistoryItem) -> bool:
    writer = item.written_by
    return writer is not None and writer.user == me.user and me.key_id in (None, writer.key_id)
