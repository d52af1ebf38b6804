"""The source's change feed, and the check that the source is still the store that the target was copied from."""

from contextlib import suppress

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.remote_paths import canonical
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

REFUSED = "refused"
"""The saved cursor after :class:`SourceRestored`. The real one could later pass for one that is merely too old."""
_MAX_PATH = 16_384
"""Far beyond any usable path. The memory that a selection needs grows with the square of a path's depth."""


class SourceReplaced(ContentChanged):
    """The source may lack changes that the target has, so a sync could destroy the only copy of them."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason}, so the target may have the only copy of some files and was left alone; copy back what you "
            "need. To accept the source as it is, run this command once with --forget, and then again without"
        )


class SourceRestored(SourceReplaced):
    """The source is the same store, but has gone back in time."""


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
        return self._client.changes(self._path, rescan=True)

    def read(self, state: SyncState, wait_seconds: float = 0, limit: int | None = None) -> ChangePage:
        """
        Return the changes after a saved cursor, or one ``rescan`` if the source no longer has them.

        :raises SourceReplaced: the cursor is not from this store's history.
        """
        url = self._client.url
        try:
            if state.cursor != REFUSED:
                return self._client.changes(
                    self._path, state.cursor, wait_seconds=wait_seconds, limit=limit, rescan=True
                )
        except CursorExpired:
            pass
        store_id = self.present().store_id
        if store_id is None or state.store_id is None:
            raise SourceReplaced(f"the cursor has expired, and {url} cannot prove that it is the same server")
        if store_id != state.store_id:
            raise SourceReplaced(f"{url} is not the store that {state.source} was at the last sync")
        raise SourceRestored(f"{url} was restored or migrated since the last sync")

    def relative(self, path: str) -> str:
        """
        Return the path of a change, relative to the source.

        :raises ValueError: the path is outside the source.
        """
        if len(path) > _MAX_PATH:
            raise ValueError(f"the server reported a change to a path of more than {_MAX_PATH} characters")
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
