"""Finds the changes that others make to a target on a server, such as a rollback, through the target's own feed."""

import time
from collections.abc import Iterator

from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item, Kind
from callfs.cli.syncing.feed import Feed
from callfs.client import Client, CursorExpired

MIN_SCAN_SECONDS = 300.0
_SCAN_STEP_SECONDS = 1.0
_SCAN_PAUSE_FACTOR = 100
"""The search for lost files takes at most a hundredth of the time."""


class Drift:
    """
    The changes of a target directory. The loss of a file's content is in no feed, so a periodic scan finds it.

    :ivar cursor: the position up to which they were returned, or ``None`` before the first read.
    """

    def __init__(self, client: Client, path: str, cursor: str | None) -> None:
        self._client = client
        self._path = path
        self._feed = Feed(client, path)
        self._own_user: str | None = None
        """The sync's user, once the changes from before this process have been read. Anyone may have made those."""
        self.cursor = cursor
        self._walk: Iterator[Item] | None = None
        self._scan_seconds = time.monotonic() + MIN_SCAN_SECONDS

    def read(self) -> Iterator[tuple[str, str, bool]]:
        """Yield the kind of each new change, its relative path, and whether that is a directory."""
        has_more = self.cursor is not None
        while has_more:
            try:
                page = self._client.changes(self._path, self.cursor, rescan=True)
            except CursorExpired:  # the target was restored
                self.cursor = None
                break
            for change in page.changes:
                for path in filter(None, (change.path, change.old_path)) if change.user != self._own_user else ():
                    yield change.kind, self._feed.relative(path), change.is_directory
            self.cursor, has_more = page.cursor, page.more
        if self.cursor is None:
            yield "rescan", "", True
            self.cursor = self._feed.present().cursor
        self._own_user = self._own_user or self._client.me().user
        if time.monotonic() >= self._scan_seconds:
            yield from self._scan()

    def _scan(self) -> Iterator[tuple[str, str, bool]]:
        """Continue the scan for a short time, so that it does not delay the changes."""
        started = time.monotonic()
        # A batch reports the directories that cannot be listed.
        self._walk = self._walk or RemoteTree(self._client, self._path).walk(
            Item("", Kind.DIRECTORY), lambda *_: None
        )
        for item in self._walk:
            if item.is_lost:
                yield "modified", item.path, False
            if time.monotonic() - started > _SCAN_STEP_SECONDS:
                break
        else:
            self._walk = None
        now = time.monotonic()
        self._scan_seconds = now + max(0 if self._walk else MIN_SCAN_SECONDS, _SCAN_PAUSE_FACTOR * (now - started))
