"""The requests of a sync. Paths are relative to its directory on the server."""

import hashlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial

from callfs.cli.files.failures import is_fatal
from callfs.cli.files.trees import is_relative, parent
from callfs.cli.two_way import halts
from callfs.cli.two_way.planning.values import DIRECTORY, UNMEASURED, Operation, RemoteEntry
from callfs.client import (
    CallFSError,
    ChangePage,
    Client,
    ConnectionFailed,
    ContentChanged,
    Entry,
    FileNotFound,
    Moved,
    NotADirectory,
    OutcomeUnknown,
    PermissionDenied,
    ServiceUnavailable,
)
from callfs.client.bodies import Progress
from callfs.client.readers import LOCAL, PRIVATE
from callfs.client.retries import looks_like_outage, waits_out_outages


class Server:
    """
    A directory on a server.

    :param root: its canonical path, without a trailing slash.
    :ivar user: the caller. Like the next, it is known after :meth:`check_root`.
    :ivar private_root: the absolute path of the nearest private directory at or above the root.
    :ivar may_be_missing: whether a missing root counts as empty, as in the dry run of a new sync.
    """

    def __init__(self, client: Client, root: str) -> None:
        self.client = client
        self.root = root
        self.private_root: str | None = None
        self.may_be_missing = False
        self.user = ""
        self._blocked: set[str] = set()
        """The paths whose last request has failed as in an outage, although there was none."""

    def locate(self, path: str) -> str:
        """Return the absolute form of a path."""
        return f"{self.root}/{path}" if path else self.root or "/"

    def relative(self, path: str) -> str:
        """Return the relative form of a path from the server, or raise ``ValueError`` if it is outside the root."""
        if path.rstrip("/") == self.root:
            return ""
        relative = path.removeprefix(f"{self.root}/")
        if relative == path or not is_relative(relative) or "\0" in path:
            raise ValueError(f"the server named {path}, which is outside {self.root}/")
        return sys.intern(relative)

    def check_root(self) -> None:
        """Raise a halt unless the root is a readable directory. Losing access otherwise looks like a deletion."""
        try:
            access = self.client.access(self.locate(""), links=False)
        except (FileNotFound, NotADirectory, PermissionDenied) as error:
            if self.may_be_missing and isinstance(error, FileNotFound):
                return
            raise self._root_halt() from error
        if access.type != "directory" or access.level == "none":
            raise self._root_halt()
        self.user = access.user
        self.private_root = max((each.path for each in access.private), key=len, default=None)

    def _root_halt(self) -> halts.Halt:
        limit = self.client.me().path
        if f"{self.root}/".startswith(f"{limit.rstrip('/')}/"):
            return halts.root_unavailable(self.locate(""))
        return halts.key_limited(self.locate(""), limit, self.client.url)

    @contextmanager
    def _about(self, path: str, *, is_change: bool = False, is_lookup: bool = False) -> Iterator[None]:
        """
        Make an apparent outage in the block the error of one entry, if the server answers other requests.

        The client waits for the end of such an error only once, so that it does not delay every pass.
        """
        token = waits_out_outages.set(path not in self._blocked)
        try:
            yield
        except CallFSError as error:
            if isinstance(error, ConnectionFailed) and not is_lookup:  # the next round continues the operation
                raise
            if not looks_like_outage(error) or not self.client._origin.is_answering():
                raise
            self._blocked.add(path)
            kind = OutcomeUnknown if is_change else CallFSError
            raise kind(f"{error}; other requests succeed, so a proxy may refuse this one") from error
        finally:
            waits_out_outages.reset(token)
        self._blocked.discard(path)

    def changes(self, cursor: str | None, wait_seconds: float = 0) -> ChangePage:
        """Return the next page of the feed."""
        page = self.client.changes(self.locate(""), cursor, wait_seconds=wait_seconds, rescan=True)
        if page.epoch is None:
            raise ServiceUnavailable(
                f"{self.client.url} cannot tell at the moment whether it was restored; see 'callfs status' there",
                code=ServiceUnavailable.code,
            )
        return page

    def entry(self, path: str, listings: dict[str, dict[str, RemoteEntry]]) -> RemoteEntry | None:
        """
        Return an entry, or ``None`` if it is missing or hidden.

        :param listings: a cache of entries by directory, for one series of calls.
        """
        try:
            with self._about(path, is_lookup=True):
                return self._convert(self.client.stat(self.locate(path)))
        except FileNotFound, NotADirectory:
            return None
        except CallFSError as error:
            if is_fatal(error):
                raise
        # Its directory shows another user's private entry, and also one whose name a proxy refuses.
        if (directory := parent(path)) not in listings:
            listings[directory] = dict(self.list(directory, recursive=False))
        return listings[directory].get(path)

    def list(self, path: str, *, recursive: bool) -> Iterator[tuple[str, RemoteEntry]]:
        """Yield the entries of a directory. If it has just gone or become private, the feed will say so."""
        try:
            with self._about(path, is_lookup=True) if path else nullcontext():
                for entry in self.client.list(self.locate(path), recursive=recursive, details=True):
                    yield self.relative(entry.path), self._convert(entry)
        except FileNotFound, NotADirectory, PermissionDenied:
            self.check_root()

    def _convert(self, entry: Entry) -> RemoteEntry:
        is_foreign = entry.is_private and entry.owner != self.user
        if entry.is_directory:
            return RemoteEntry(DIRECTORY, "", 0, entry.is_private, is_foreign)
        digest = entry.sha256 or UNMEASURED
        return RemoteEntry(digest, entry.etag or "", entry.size, entry.is_private, is_foreign, entry.is_lost)

    def is_shared(self, directory: str) -> bool | None:
        """Return whether anyone but the user and administrators can read a directory, or ``None`` if it is gone."""
        try:
            with self._about(directory, is_lookup=True):
                access = self.client.access(self.locate(directory))
        except FileNotFound, NotADirectory, PermissionDenied:
            return None
        own = f"user:{access.user}"
        return (
            access.others_level != "none"
            or any(each.covers_new_files and not each.blocked_by and each.subject != own for each in access.grants)
            or any(each.user != access.user and each.level != "none" for each in access.owners)
            or any(each.kind == "download" for each in access.links or ())
        )

    def upload(self, operation: Operation, source: str, if_private: str | None, progress: Progress) -> str:
        """Upload a local file if it has the planned content. Return the new entity tag."""
        upload = partial(
            self.client.upload,
            source,
            self.locate(operation.path),
            overwrite=bool(operation.old),
            if_match=operation.etag or None,
            sha256=operation.new,
            readers=operation.readers or None,
            if_private=if_private,
            progress=progress,
        )
        with self._about(operation.path, is_change=True):
            return upload().etag

    def download(self, operation: Operation, target: str, progress: Progress, *, is_private: bool) -> None:
        """Download the planned version of a file."""
        with self._about(operation.path):
            entry = self.client.download(self.locate(operation.path), target, private=is_private, progress=progress)
        _check_version(entry, operation)

    def measure(self, operation: Operation, progress: Progress) -> bytes:
        """Return the SHA-256 of the planned version of a file."""
        hasher = hashlib.sha256()
        with self._about(operation.path), self.client.open(self.locate(operation.path)) as file:
            _check_version(file.entry, operation)
            while chunk := file.read(256 * 1024):
                hasher.update(chunk)
                progress(len(chunk))
        return hasher.digest()

    def mkdir(self, path: str, readers: str, if_private: str | None) -> None:
        """Create a directory, with the readers that ``callfs put`` would give it."""
        absolute = self.locate(path)
        with self._about(path, is_change=True):
            if readers == LOCAL:
                self.client._mkdir_from_closed(absolute, if_private)
            else:
                self.client.mkdir(absolute, private=readers == PRIVATE, if_private=if_private)

    def move(self, operation: Operation, if_private: str | None) -> Moved:
        """Move an entry to a free name, unless it has changed or become unreadable."""
        move = partial(
            self.client.move_and_report,
            self.locate(operation.source) + ("/" if operation.new == DIRECTORY else ""),
            self.locate(operation.path),
            if_match=operation.etag or None,
            if_readable=True,
            if_private=if_private,
        )
        with self._about(operation.source, is_change=True):
            return move()

    def remove(self, operation: Operation) -> None:
        """Delete an unchanged file or an empty directory, unless it has become unreadable."""
        # The trailing slash spares a file that has replaced the directory.
        path = self.locate(operation.path) + ("/" if operation.old == DIRECTORY else "")
        with self._about(operation.path, is_change=True):
            self.client.remove(path, if_match=operation.etag or None, if_readable=True)


def _check_version(entry: Entry, operation: Operation) -> None:
    if entry.etag != operation.etag:
        raise ContentChanged("it has changed on the server")
