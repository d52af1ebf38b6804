"""
Another CallFS server as a source, including the original implementation in Go.

That server has no paging, entity tags or digests, and limits the depth of a recursive listing. Directories are
therefore listed one by one, and every other feature is used only if a response shows it.
"""

import glob
import hashlib
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import datetime
from fnmatch import fnmatchcase
from http import HTTPStatus
from typing import Annotated
from urllib.parse import quote, urlencode, urlsplit, urlunsplit

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.cli.files.failures import Skipped, UsageFailure, is_fatal
from callfs.cli.files.trees import join
from callfs.cli.importing.plan import is_private, mode_for
from callfs.cli.importing.source import Attributes, Content, Source, SourceEntry
from callfs.client import ApiError, AuthenticationFailed, CallFSError, ConnectionFailed, ContentDamaged, NotCallFS
from callfs.client.base import PAGE_ENTRIES
from callfs.client.bodies import DEFAULT_CONTENT_TYPE
from callfs.client.connections import ConnectionPool, Request, Response, advice_on_certificate
from callfs.client.errors import parse_error_response
from callfs.client.retries import Retries, may_retry
from callfs.client.values import from_headers, to_microseconds
from callfs.errors import BadRequest, InvalidPath
from callfs.web.semantics import representation

KEY_VARIABLE = "CALLFS_IMPORT_API_KEY"
_TIMEOUT_SECONDS = 60.0
_ROUTES = ("/v1/files/", "/v1/directories/")
_UNESCAPED = "/+,=:@&$;"
"""The Go server finds a name with these characters only if they are not percent-encoded."""


class _Item(msgspec.Struct):
    name: str
    type: str
    mode: Annotated[str, msgspec.Meta(pattern="^[0-7]{1,6}$")]
    mtime: Annotated[datetime, msgspec.Meta(tz=True)]
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    owner: str = ""
    etag: str | None = None


class _File(SourceEntry, frozen=True):
    """A file on a server that stores attributes, which the Go server does not."""


class _Page(msgspec.Struct):
    items: list[msgspec.Raw] | None
    next_cursor: str | None = None


class _Named(msgspec.Struct):
    name: str
    path: str = ""


def split_url(url: str) -> tuple[str, str]:
    """
    Return the base URL of a server and a path in its tree.

    The path is that of the URL, or the part after ``/v1/files`` if a proxy adds a prefix.
    """
    try:
        parts = urlsplit(url)
        if parts.username is not None:
            raise UsageFailure(f"the source URL must not contain credentials; put the API key in {KEY_VARIABLE}")
        if parts.query or parts.fragment or parts.port == 0:
            raise ValueError("write ? as %3F and # as %23")
        route = next((route for route in _ROUTES if route in f"{parts.path}/"), None)
        prefix, _, path = f"{parts.path}/".partition(route) if route else ("", "", parts.path)
        return urlunsplit((parts.scheme, parts.netloc, prefix, "", "")), paths.from_url(path.encode())[0]
    except (ValueError, InvalidPath) as error:
        raise UsageFailure(f"the source is not a valid URL: {error}") from None


class ServerSource(Source):
    """A tree on a server, as far as an API key can read it."""

    has_foreign_owners = True

    def __init__(self, url: str, path: str, key: str, tls: ssl.SSLContext | None) -> None:
        if not (key.isascii() and key.isprintable()):
            raise UsageFailure("an API key must consist of visible ASCII characters")
        self._connections = ConnectionPool(url, {"Authorization": f"Bearer {key}"}, _TIMEOUT_SECONDS, tls)
        self._retries = Retries(_TIMEOUT_SECONDS)
        self._root = path

    def locate(self, path: str) -> str:
        return self._connections.url + self._absolute(path)

    def _absolute(self, path: str) -> str:
        return paths.join(self._root, path) if path else self._root

    def root(self) -> SourceEntry:
        """Find the root in the listings of its ancestors. If one of them is private, so is the copy."""
        entry, is_hidden = SourceEntry("", True), False
        next(self._list(paths.ROOT, ""), None)
        for path in [*paths.ancestors(self._root), self._root][1:]:
            is_hidden = is_hidden or is_private(entry.mode)
            listing = self._list(paths.parent(path), "") if entry.is_directory else ()
            found = next((each for each in listing if each.path == paths.name(path)), None)
            if found is None:
                raise FileNotFoundError(f"{self.locate('')} does not exist, or the API key cannot read it")
            if found.error is not None:
                raise found.error
            entry = found
        return replace(entry, path="", mode=mode_for(entry, is_hidden))

    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        return self._list(self._absolute(directory.path), directory.path)

    def _list(self, path: str, relative: str) -> Iterator[SourceEntry]:
        query = {"limit": str(PAGE_ENTRIES)}
        while True:
            body = self._get(f"/v1/directories{quote(path, _UNESCAPED)}?{urlencode(query)}").read()
            try:
                page = msgspec.json.decode(body, type=_Page)
                entries = list(_entries(page, path, relative))
            except msgspec.DecodeError, UnicodeDecodeError:
                raise NotCallFS(f"{self._connections.url} did not send a CallFS directory listing") from None
            yield from entries
            if not page.next_cursor:
                return
            if page.next_cursor == query.get("cursor"):
                raise NotCallFS("the server repeats a page of the listing")
            query["cursor"] = page.next_cursor

    def describe(self, file: SourceEntry) -> SourceEntry:
        if not isinstance(file, _File):
            return file
        response = self._get(f"/v1/files{quote(self._absolute(file.path), _UNESCAPED)}", "HEAD")
        response.read()
        return replace(file, attributes=_attributes(response.headers))

    @contextmanager
    def open(self, file: SourceEntry) -> Iterator[Content]:
        with closing(self._get(f"/v1/files{quote(self._absolute(file.path), _UNESCAPED)}")) as response:
            headers, digest, expected = response.headers, hashlib.sha256(), None
            if not _is_go_server(headers):  # the response describes exactly the version that it carries
                now = from_headers(file.path, headers)
                if now.mtime.tzinfo is None:
                    raise NotCallFS("skipped because the server sent an invalid modification time")
                mode = now.mode & 0o777 if file.path else file.mode
                file = replace(file, size=now.size, mtime=to_microseconds(now.mtime), mode=mode)
                expected = now.sha256

            def read(size: int) -> bytes:
                buffer = bytearray(size)
                try:
                    data = bytes(memoryview(buffer)[: response.readinto(memoryview(buffer))])
                except ConnectionFailed as error:
                    # This is how a server reports a damaged file, which must not stop the import.
                    failure = CallFSError(f"skipped because the download failed: {error}")
                    if _is_go_server(headers):
                        failure.add_note(
                            "the Go server cuts downloads after 30 s by default, so raise its write_timeout"
                        )
                    raise failure from None
                digest.update(data)
                if not data and expected not in (None, digest.digest()):
                    raise ContentDamaged("skipped because the download does not match the server's checksum")
                return data

            yield Content(replace(file, attributes=_attributes(headers)), read)

    def _get(self, target: str, method: str = "GET") -> Response:
        def attempt() -> Response:
            response = self._connections.send(Request(method=method, target=target))
            if response.status == HTTPStatus.OK:
                return response
            raise parse_error_response(response.status, response.reason, response.headers, response.read())

        def is_transient(error: CallFSError) -> bool:
            is_limited = isinstance(error, ApiError) and error.status == HTTPStatus.TOO_MANY_REQUESTS
            return self._connections.has_responded and (is_limited or may_retry(error, idempotent=True))

        try:
            return self._retries.run(attempt, is_transient)
        except ApiError as error:
            if isinstance(error, AuthenticationFailed) or error.status == HTTPStatus.UNAUTHORIZED:
                raise PermissionError(f"{self._connections.url} rejects the API key; set {KEY_VARIABLE}") from None
            if is_fatal(error):
                error.add_note(f"the error comes from {self._connections.url}")
            raise
        except ConnectionFailed as error:
            if advice := advice_on_certificate(error, "To trust a private CA, use --ca-file"):
                raise CallFSError(f"{error}. {advice}") from None
            raise


def _entries(page: _Page, directory: str, relative: str) -> Iterator[SourceEntry]:
    """
    Yield the items of a page that belong to a directory.

    The Go server matches the directory like SQL's LIKE, so it also lists ``/Docs/f`` for ``/docs``, and ``/a-b/f``
    for ``/a_b``. Those items are imported with their own directories.
    """
    directory = directory.strip("/")
    pattern = glob.escape(directory.lower()).replace("_", "?").replace("%", "*")
    for raw in page.items or ():
        named = msgspec.json.decode(raw, type=_Named)
        path, parent = join(relative, named.name), named.path.strip("/").rpartition("/")[0]
        if not named.path or parent == directory:
            yield _entry(raw, path)
        elif not fnmatchcase(parent.lower(), pattern):
            yield SourceEntry(
                path, error=Skipped(f"skipped because the server lists it with the path {named.path}")
            )


def _entry(raw: msgspec.Raw, path: str) -> SourceEntry:
    try:
        item = msgspec.json.decode(raw, type=_Item)
    except msgspec.ValidationError as error:
        return SourceEntry(path, error=Skipped(f"skipped because the server lists invalid attributes: {error}"))
    if item.type not in ("file", "directory"):
        return SourceEntry(path, error=Skipped(f"skipped because its type is {item.type}"))
    mode, mtime = int(item.mode, 8) & 0o777, to_microseconds(item.mtime)
    kind = _File if item.etag else SourceEntry
    return kind(path, item.type == "directory", item.size, mtime, mode, item.owner or None)


def _is_go_server(headers: Mapping[str, str]) -> bool:
    """Return whether a download comes from the Go server. The digest of a multipart upload may be missing too."""
    return "Repr-Digest" not in headers and not ("ETag" in headers and "X-CallFS-Backend" in headers)


def _attributes(headers: Mapping[str, str]) -> Attributes:
    """Return the content type, unless it is the generic one, and the stored headers of a download."""
    content_type = representation.storable_content_type(headers.get("Content-Type"))
    found = Attributes(None if content_type == DEFAULT_CONTENT_TYPE else content_type)
    if _is_go_server(headers):
        return found  # the Go server stores no headers, so any that it sends are generated
    try:
        default = ("cache-control", representation.REVALIDATE)
        return replace(found, headers=representation.stored_headers(dict(headers.items() - {default})))
    except BadRequest as error:
        omitted = Skipped(f"imported without its headers and tags: {error.message}")
        return replace(found, omitted=omitted, is_complete=False)
