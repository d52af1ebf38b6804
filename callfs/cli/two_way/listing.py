"""
Keeps the copy of the server's tree current.

The feed only says where to look. It is read again after each fetch, because a concurrent move hides entries from a
paged listing, and because the cursor must cover all that was fetched: a restore that undoes any of it then makes
the server refuse the cursor.
"""

from collections.abc import Callable, Iterable, Mapping

from callfs.cli.files.failures import ends_batch
from callfs.cli.two_way import halts
from callfs.cli.two_way.planning.values import DIRECTORY, UNMEASURED, RemoteEntry, Subtrees
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.client import CallFSError, Change, CursorExpired, PermissionDenied
from callfs.client.parallel import run_all

_REFUSED = "refused"
"""The saved cursor after the server has refused the real one, which could later pass for one that is merely old."""
_MAX_FETCHES = 3
_MAX_LOOKUPS = 64
_ENTRIES_PER_LOOKUP = 25
"""The number of entries that a listing delivers in the time that one of many concurrent lookups takes."""


class Listing:
    """
    The maintainer of :attr:`State.remote`, and of the tables that describe it.

    :param observe: called with each change and its relative paths.
    :ivar errors: the reason for each stale path that could not be looked up. Only a new change, or the
        next pass, tries it again.
    """

    def __init__(
        self, state: State, server: Server, observe: Callable[[Change, str, str | None], object], jobs: int
    ) -> None:
        self._state = state
        self._server = server
        self._observe = observe
        self._jobs = jobs
        self.errors: dict[str, Exception] = {}
        self._epoch: str | None = None
        """The epoch of the previous page in the current refresh."""

    def reset(self) -> None:
        """Forget the position in the feed, so that the next refresh lists everything."""
        self._check_url()
        self._state.settings.put("cursor", None)

    def _check_url(self) -> None:
        """Raise a halt if the address has changed. Only an accepted cursor proves that it is the same server."""
        settings = self._state.settings
        if settings.get("url", self._server.client.url) != self._server.client.url:
            raise halts.other_login(settings["user"], settings["url"])

    def refresh(self) -> None:
        """Fetch what has changed. Paths that keep changing remain in :attr:`State.stale`."""
        state, self._epoch = self._state, None
        self._read_feed()
        for _ in range(_MAX_FETCHES):
            if not (due := {path: state.stale[path] for path in state.stale if path not in self.errors}):
                break
            self._fetch(due)
            self._keep_failed()
            self._read_feed()
        self._server.check_root()  # the feed is silent about a directory that is no longer readable
        if (user := state.settings.get("user", self._server.user)) != self._server.user:
            raise halts.other_login(user, state.settings["url"])
        state.settings.put("user", user)
        state.settings.put("url", self._server.client.url)

    def fail(self, path: str, error: Exception) -> None:
        """Leave a path out of this pass, because another lookup that concerns it has failed."""
        self._mark(path, False)
        self.errors[path] = error

    def _keep_failed(self) -> None:
        self._state.stale.replace({path: self._state.stale[path] for path in self.errors})

    def _read_feed(self) -> None:
        settings = self._state.settings
        while True:
            cursor = settings.get("cursor")
            try:
                if cursor == _REFUSED:
                    raise halts.went_back(self._server.client.url)
                page = self._server.changes(cursor)
            except CursorExpired as error:
                self._check_url()
                settings.put("cursor", _REFUSED)
                self._state.commit()
                raise halts.went_back(self._server.client.url) from error
            except PermissionDenied:
                self._server.check_root()
                raise
            # After a restart during a refresh, earlier responses may describe a state that the server has undone.
            if cursor is None or self._epoch not in (None, page.epoch):
                self._mark("", True)
            self._epoch = page.epoch
            for change in page.changes:
                self._note(change)
            settings.put("cursor", page.cursor)
            if not page.more:
                return

    def _note(self, change: Change) -> None:
        path = self._server.relative(change.path)
        source = None if change.old_path is None else self._server.relative(change.old_path)
        with_descendants = change.is_directory and change.kind not in ("created", "attributes")
        for each in (path,) if source is None else (path, source):
            if each or with_descendants:
                self._mark(each, with_descendants)
        self._state.settings.put("server_time", change.time.timestamp())
        self._observe(change, path, source)

    def _mark(self, path: str, with_descendants: bool) -> None:
        self.errors.pop(path, None)
        self._state.stale.put(path, with_descendants or self._state.stale.get(path, False))

    def _fetch(self, stale: Mapping[str, bool]) -> None:
        """Look up some stale paths. Those that fail keep their entries, and get an error."""
        state = self._state
        if not self._server.user:
            self._server.check_root()
        trees = Subtrees(path for path, with_descendants in stale.items() if with_descendants)
        if "" in trees or len(stale) > max(_MAX_LOOKUPS, len(state.remote) // _ENTRIES_PER_LOOKUP):
            trees, paths = Subtrees([""]), [""]
        else:
            paths = [path for path in stale if not trees.covers(path.rpartition("/")[0])]
        missing = {path for path in state.remote if trees.covers(path)} if trees else set()
        missing.update(paths)
        self.errors = {path: error for path, error in self.errors.items() if not trees.covers(path)}
        old_etags = (
            {state.remote[path].etag for path in missing if path in state.remote} if state.measured else set()
        )
        listings: dict[str, dict[str, RemoteEntry]] = {}
        found = run_all(lambda path: self._look_up(path, path in trees, listings), paths, jobs=self._jobs)
        failed = Subtrees()
        for top, entries in zip(paths, found, strict=True):
            if isinstance(entries, Exception):
                self.errors[top] = entries
                missing.discard(top)
                failed.update({top} & trees)
                continue
            for path, entry in entries:
                missing.discard(path)
                old_etags.discard(entry.etag)
                self._store(path, entry)
        for path in missing:
            if not failed.covers(path):
                state.remote.put(path, None)
        for directory in [each for each in state.shared if trees.covers(each) or each in stale]:
            state.shared.put(directory, None)
        old_etags.difference_update(state.remote[path].etag for path in missing if path in state.remote)
        for etag in old_etags & state.measured.keys():
            state.measured.put(etag, None)

    def _look_up(
        self, path: str, with_descendants: bool, listings: dict[str, dict[str, RemoteEntry]]
    ) -> Iterable[tuple[str, RemoteEntry]] | Exception:
        if not path:
            return self._server.list("", recursive=True)
        try:
            if (entry := self._server.entry(path, listings)) is None:
                return []
            if with_descendants and entry.digest == DIRECTORY and not entry.is_foreign:
                return [(path, entry), *self._server.list(path, recursive=True)]
        except CallFSError as error:
            if not is_about_one_entry(error):
                raise
            return error.with_traceback(None)
        return [(path, entry)]

    def _store(self, path: str, entry: RemoteEntry) -> None:
        state = self._state
        if entry.digest == UNMEASURED and entry.etag in state.measured:
            entry = entry._replace(digest=state.measured[entry.etag])
        elif path in state.local and state.local[path].digest == entry.digest:
            entry = entry._replace(digest=state.local[path].digest)  # one object instead of two
        state.remote.put(path, entry)


def is_about_one_entry(error: CallFSError) -> bool:
    """Return whether a pass can continue after a failed lookup."""
    return not (isinstance(error, halts.Halt) or ends_batch(error))
