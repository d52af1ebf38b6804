"""The source's change feed, and the check that the source is still the store that the target was copied from."""

from __future__ import annotations

import posixpath
from contextlib import suppress

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.trees import is_relative
from callfs.client import (
    ChangePage,
    Client,
    ContentChanged,
    CursorExpired,
    FileNotFound,
    NotADirectory,
    PermissionDenied,
    SyncState,
)


class SourceReplaced(ContentChanged):
    """The source may lack changes that the target has, so a sync could destroy the only copy of them."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason}, so the target may have the only copy of some files and was left alone; copy back what you "
            "need, then run this command once with --forget to accept the source as it is"
        )


class Feed:
    """
    The changes of a source directory.

    :ivar root: the directory's canonical path, without a trailing slash.
    :ivar name: the server's URL and that path.
    """

    def __init__(self, client: Client, path: str) -> None:
        self._client = client
        self._path = path
        self.root = canonical(path)
        self.name = f"{client.url}{self.root or '/'}"
        self._known_file: str | None = None

    def present(self) -> ChangePage:
        """Return the empty page at the end of the feed."""
        return self._client.changes(self._path)

    def read(self, state: SyncState, wait_seconds: float = 0, limit: int | None = None) -> ChangePage:
        """
        Return the changes after a saved cursor, or one ``rescan`` if the source no longer has them.

        :raises SourceReplaced: the cursor is not from this store's history.
        """
        try:
            page = self._client.changes(
                self._path, state.cursor, wait_seconds=wait_seconds, limit=limit, rescan_if_trimmed=True
            )
        except CursorExpired as error:
            page = self.present()
            if page.store_id is None:
                raise SourceReplaced(
                    f"{self._client.url} is too old to prove that it is the same server"
                ) from error
            if page.store_id == state.store_id:
                raise SourceReplaced(f"{self._client.url} was restored or migrated since the last sync") from error
            raise self._other_store(state) from error
        # A source that was upgraded has gained its ID. Only a cursor that it still knows links the two.
        is_upgraded = state.store_id is None and not (page.changes and page.changes[0].user == "")
        if page.store_id not in (state.store_id, None) and not is_upgraded:
            raise self._other_store(state)
        return page

    def _other_store(self, state: SyncState) -> SourceReplaced:
        return SourceReplaced(f"{self._client.url} is not the store that {state.source} was at the last sync")

    def relative(self, path: str) -> str:
        """
        Return the path of a change, relative to the source.

        :raises ValueError: the path is outside the source.
        """
        if path.rstrip("/") == self.root:
            return ""
        relative = path.removeprefix(f"{self.root}/")
        if relative == path or not is_relative(relative):
            raise ValueError(f"the server reported a change to {path}, which is outside {self.root}/")
        return relative

    def has_files(self, excludes: Excludes) -> bool:
        """Return whether the source contains a file that is not excluded. This usually takes one lookup."""
        with suppress(FileNotFound, NotADirectory, PermissionDenied):
            if self._known_file is not None and not self._client.stat(self._known_file).is_directory:
                return True
        paths = (entry.path for entry in self._client.find(self._path, is_directory=False))
        self._known_file = next((path for path in paths if not excludes.covers(self.relative(path), False)), None)
        return self._known_file is not None


def canonical(path: str) -> str:
    """Return a server path without redundant parts and a trailing slash. The root becomes an empty string."""
    return posixpath.normpath("/" + path.lstrip("/")).rstrip("/")
