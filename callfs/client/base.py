"""The base of :class:`~callfs.client.Client`: sends requests, retries them and decodes the responses."""

__lazy_modules__ = ["ssl"]

import copy
import json
import re
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from http import HTTPStatus
from types import TracebackType
from typing import Any, NoReturn, Self
from urllib.parse import quote, urlencode

from callfs.client import calls
from callfs.client.arguments import ServerPath, path_text
from callfs.client.bodies import Body
from callfs.client.connections import ConnectionPool, Request, Response
from callfs.client.errors import CallFSError, FileNotFound, NotCallFS, PermissionDenied, parse_error_response
from callfs.client.origin import OriginCheck
from callfs.client.retries import Retries, is_cut, may_have_executed, may_retry
from callfs.client.values import NOT_CALLFS

PAGE_ENTRIES = 1000
FILES = "/v1/files"

LOCK_HEADER = "X-CallFS-Lock"
_CHANGING_FILES = (FILES, "/v1/uploads", "/v1/copies", "/v1/history", "/v1/rollback", "/v1/erase")
"""The routes that change files. Those that cannot depend on a lock refuse to run under one."""
_KEY = re.compile(r"[\x21-\x7e]+")


class BaseClient:
    """The connections and the retry policy that all groups of methods share."""

    def __init__(
        self,
        url: str,
        key: str,
        *,
        timeout_seconds: float = 60.0,
        patience_seconds: float = 60.0,
        tls: ssl.SSLContext | None = None,
        address: tuple[str, int] | None = None,
    ) -> None:
        if not isinstance(key, str) or _KEY.fullmatch(key) is None:
            raise ValueError("an API key must consist of visible ASCII characters without spaces")
        self._key = key
        headers = {"Authorization": f"Bearer {key}"}
        self._connections = ConnectionPool(url, headers, timeout_seconds, tls, address=address)
        self._origin = OriginCheck(self._connections.health)
        self._retries = Retries(patience_seconds)
        self._lock_ids: tuple[str, ...] = ()
        self._inherited_lock_ids: Callable[[], tuple[str, ...]] = tuple
        self.url = self._connections.url

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle keep-alive connections."""
        self._connections.close()

    def _naming(self, *lock_ids: str) -> Self:
        """Return a client with the same connections, whose changes also name these locks."""
        client = copy.copy(self)
        client._lock_ids += lock_ids
        return client

    def _inherit_locks(self, by_store: Mapping[str, tuple[str, ...]]) -> None:
        """Name the locks of this server's store in all changes. The first change asks which store that is."""
        if by_store:
            self._inherited_lock_ids = cache(lambda: by_store.get(self._store_id(), ()))

    def _store_id(self) -> str:
        """Return the ID that all nodes of the server's store share, whatever their URL."""
        return str(self._json(Request(method="GET", target="/v1/me", repeatable=True)).get("store_id", ""))

    def _lock_headers(self) -> Mapping[str, str]:
        """Return the headers with which a change names its locks."""
        lock_ids = (*self._inherited_lock_ids(), *self._lock_ids)
        return {LOCK_HEADER: ",".join(lock_ids)} if lock_ids else {}

    def _impatient(self, timeout_seconds: float) -> Self:
        """Return a client with connections of its own, which waits no longer for a change than for a read."""
        client = copy.copy(self)
        client._connections = self._connections.with_timeout(timeout_seconds)
        return client

    def _pages(self, target: str, query: Mapping[str, str], field: str) -> Iterator[Any]:
        """Yield the items in ``field`` of every page of a listing."""
        query = {"limit": str(PAGE_ENTRIES), **query}
        while True:
            page_target = f"{target}?{urlencode(query, errors='surrogateescape')}"
            page = self._json(Request(method="GET", target=page_target, repeatable=True, is_listing=True))
            yield from calls.page_items(page[field])
            if not page.get("next_cursor"):
                return
            query["cursor"] = page["next_cursor"]

    def _json(self, request: Request) -> Any:
        return parse_json(
            self._retries.run(lambda: self._send_once(request).read(), self._retry_predicate(request))
        )

    def _execute(self, request: Request) -> Response:
        """Send a request, discard the response body, and return the response for its status and headers."""
        response = self._send(request)
        response.read()
        return response

    def _send(self, request: Request) -> Response:
        return self._retries.run(lambda: self._send_once(request), self._retry_predicate(request))

    def _send_once(self, request: Request) -> Response:
        if _changes_files(request) and (naming := self._lock_headers()):
            request = replace(request, headers={**request.headers, **naming})
        response = self._connections.send(request)
        if response.status < HTTPStatus.MULTIPLE_CHOICES:
            if self._origin.is_foreign(response):
                response.close()
                raise NotCallFS(NOT_CALLFS)
            if response.is_large_transfer:
                self._retries.note_admission()
            return response
        error = parse_error_response(response.status, response.reason, response.headers, response.read())
        # Callers conclude from these that an entry is gone or hidden, and a gateway may use the same codes.
        if isinstance(error, FileNotFound | PermissionDenied) and self._origin.is_foreign(response):
            error = parse_error_response(response.status, response.reason, response.headers, b"")
        if request.method == "HEAD" and error.status == HTTPStatus.SERVICE_UNAVAILABLE:
            # A HEAD response has no body to say that the server is busy. Such a server refuses any request.
            with suppress(CallFSError):
                if (refusal := self._connections.probe()) is not None and refusal.is_busy:
                    error = refusal
        raise error

    def _retry_predicate(self, request: Request) -> Any:
        is_uncertain = False

        def should_retry(error: CallFSError) -> bool:
            nonlocal is_uncertain
            is_uncertain |= request.method not in ("GET", "HEAD") and may_have_executed(error)
            if is_uncertain:  # a retry can even be refused because the first attempt succeeded
                error.add_note("an attempt got no response, so the request may have taken effect")
            if not request.restarts and request.body.started and is_cut(error):
                return False
            return self._connections.has_responded and may_retry(error, idempotent=request.repeatable)

        return should_retry


def _changes_files(request: Request) -> bool:
    return request.method not in ("GET", "HEAD") and request.target.startswith(_CHANGING_FILES)


def path_target(path: ServerPath, query: Mapping[str, str] | None = None, route: str = FILES) -> str:
    """Return the request target for a server path below a route."""
    # Send local names that are not valid UTF-8 unchanged, so that the server reports the problem.
    quoted = quote(path_text(path)[1:], errors="surrogateescape")
    return f"{route}/{quoted}" + (f"?{urlencode(query, errors='surrogateescape')}" if query else "")


def parse_json(body: bytes) -> Any:
    """Decode a response body."""
    try:
        value = json.loads(body)
    except ValueError as error:
        raise NotCallFS(NOT_CALLFS) from error
    if not isinstance(value, dict):
        raise NotCallFS(NOT_CALLFS)
    return _Fields(value)


class _Fields(dict[str, Any]):
    """The fields of a response. One that lacks a required field does not come from CallFS."""

    def __missing__(self, name: str) -> NoReturn:
        raise NotCallFS(NOT_CALLFS)


def json_request(
    method: str, target: str, value: Mapping[str, Any], headers: Mapping[str, str] | None = None
) -> Request:
    """Return a request with a JSON body."""
    content = json.dumps(value).encode()
    all_headers = {"Content-Type": "application/json", **(headers or {})}
    return Request(method=method, target=target, headers=all_headers, body=Body(lambda: (content,), len(content)))
