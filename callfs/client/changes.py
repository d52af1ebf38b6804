"""The change feed: its values, an iterator that follows it, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.changes"]

import math
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Self

from callfs.client.arguments import ServerPath, kinds_list
from callfs.client.base import BaseClient, parse_json, path_target
from callfs.client.connections import Request
from callfs.client.errors import CallFSError
from callfs.client.retries import Retries, may_retry
from callfs.client.values.changes import Change, ChangePage

WAIT_SECONDS = 50
"""The duration of each long poll. Many proxies abort a request after 60 seconds without a response."""


def parse_page(page: Mapping[str, Any]) -> ChangePage:
    """Parse a response of the change feed."""
    changes = [
        Change(
            kind=item["kind"],
            path=item["path"],
            is_directory=item["type"] == "directory",
            time=datetime.fromisoformat(item["time"]),
            user=item["user"],
            cursor=item["cursor"],
            old_path=item.get("old_path"),
            size=item.get("size"),
            etag=item.get("etag"),
        )
        for item in page["changes"]
    ]
    return ChangePage(changes, page["cursor"], page["more"], page.get("store_id"), page.get("epoch"))


class Watch:
    """
    An endless iterator over changes. It blocks until the next change, and waits out an outage of any length.

    If threads share it, each change goes to one of them.

    :param read: returns the page after a cursor, waiting up to the given number of seconds for a change.
    :param first: the first page.
    :param cursor: the cursor that ``first`` was read from, or its own if it starts at the present.
    :param on_outage: called with the error of each failed attempt that will be retried.
    :ivar cursor: the cursor from which to resume after the changes returned so far.
    """

    def __init__(
        self,
        read: Callable[[str, float], ChangePage],
        first: ChangePage,
        cursor: str,
        on_outage: Callable[[CallFSError], object] | None,
    ) -> None:
        self.cursor = cursor
        self._read = read
        self._pending = deque(first.changes)
        self._next_page = first.cursor
        self._on_outage = on_outage
        self._lock = threading.Lock()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        with self._lock:
            while (change := self._take()) is None:
                self._add(self._poll())
            return change

    def _take(self) -> Change | None:
        if not self._pending:
            self.cursor = self._next_page
            return None
        change = self._pending.popleft()
        self.cursor = change.cursor
        return change

    def _poll(self) -> ChangePage:
        """Wait for the next page. This changes nothing, so a canceled call can discard the result."""
        return Retries(math.inf).run(lambda: self._read(self.cursor, WAIT_SECONDS), self._should_retry)

    def _add(self, page: ChangePage) -> None:
        self._pending.extend(page.changes)
        self._next_page = page.cursor

    def _should_retry(self, error: CallFSError) -> bool:
        is_outage = may_retry(error, idempotent=True)
        if is_outage and self._on_outage is not None:
            self._on_outage(error)
        return is_outage


class ChangeMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for the change feed."""

    def changes(
        self,
        path: ServerPath = "/",
        cursor: str | None = None,
        *,
        wait_seconds: float = 0,
        limit: int | None = None,
        rescan: bool = False,
        kinds: Iterable[str] = (),
        name: str | None = None,
    ) -> ChangePage:
        """
        Return the next changes at and below a path, which need not exist.

        :param cursor: the cursor of an earlier page or change. By default the page starts at the present.
        :param wait_seconds: how long to wait if there is no change yet, at most 300.
        :param limit: the maximum number of changes, at most 1,000.
        :param rescan: whether to get one ``rescan`` if the cursor is too old, or your role or groups have changed.
            Pass it in every call, including the first.
        :param kinds: the only kinds of change to return, apart from ``rescan``.
        :param name: a pattern for the names of the changed entries, such as ``*.{mp4,mov}``. Case is ignored. It
            does not exclude a ``rescan``, or the move or deletion of a directory.
        :raises CursorExpired: the server no longer has all changes after the cursor.
        """
        request = _changes_request(path, cursor, wait_seconds, kinds_list(kinds), name, limit, rescan)
        return parse_page(self._json(request))

    def watch(
        self,
        path: ServerPath = "/",
        cursor: str | None = None,
        *,
        kinds: Iterable[str] = (),
        name: str | None = None,
        on_outage: Callable[[CallFSError], object] | None = None,
    ) -> Watch:
        """
        Return an endless iterator over the changes at and below a path, which need not exist.

        The iterator waits out an outage of any length without missing a change. It raises
        :class:`~callfs.client.CursorExpired` if the server no longer has the next change. ``kinds`` and ``name``
        select the changes, as in :meth:`changes`.

        :param cursor: the cursor to resume from. By default the iterator starts at the time of this call.
        :param on_outage: called with the error of each failed attempt to reach the server.
        """
        wanted = kinds_list(kinds)

        def read(cursor: str, wait_seconds: float) -> ChangePage:
            request = _changes_request(path, cursor, wait_seconds, wanted, name)
            return parse_page(parse_json(self._send_once(request).read()))

        first = self.changes(path, cursor, kinds=wanted, name=name)
        return Watch(read, first, cursor or first.cursor, on_outage)


def _changes_request(
    path: ServerPath,
    cursor: str | None,
    wait_seconds: float,
    kinds: Sequence[str],
    name: str | None,
    limit: int | None = None,
    rescan: bool = False,
) -> Request:
    given = {"cursor": cursor, "wait": f"{wait_seconds:.3f}" if wait_seconds else None, "limit": limit}
    given["rescan"] = "true" if rescan else None
    given |= {"kind": ",".join(kinds) if kinds else None, "name": name}
    target = path_target(
        path, {key: str(value) for key, value in given.items() if value is not None}, "/v1/changes"
    )
    return Request(method="GET", target=target, repeatable=True, wait_seconds=max(0, wait_seconds), is_listing=True)
