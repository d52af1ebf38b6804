"""Finds the changes that others make to a target on a server, such as a rollback, through the target's own feed."""

from __future__ import annotations

from collections.abc import Iterator

from callfs.cli.syncing.feed import Feed
from callfs.client import Client, CursorExpired


class Drift:
    """
    The changes of a target directory.

    :ivar cursor: the position up to which they were returned, or ``None`` before the first read.
    """

    def __init__(self, client: Client, path: str, cursor: str | None) -> None:
        self._client = client
        self._path = path
        self._feed = Feed(client, path)
        self._own_user: str | None = None
        """The sync's user, once the changes from before this process have been read. Anyone may have made those."""
        self.cursor = cursor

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
