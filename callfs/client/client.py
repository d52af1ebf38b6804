"""A client for one CallFS server."""

from __future__ import annotations

import hashlib
import json
import os
import re
import ssl
import stat
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from types import TracebackType
from typing import Any, BinaryIO, Self
from urllib.parse import quote, unquote, urlencode

from callfs.client import local_files, piped_uploads, resumed_uploads
from callfs.client.accounts import AccountMethods
from callfs.client.arguments import ServerPath, mode_text, path_text, time_text
from callfs.client.bodies import CHUNK_BYTES, Body, Content, Progress, body_of, content_type_of, part_of
from callfs.client.changes import ChangePage, Watch, parse_page
from callfs.client.connections import ConnectionPool, Request, Response
from callfs.client.downloads import Download
from callfs.client.errors import (
    ApiError,
    CallFSError,
    ContentDamaged,
    FileNotFound,
    NotAFile,
    NotCallFS,
    NotFound,
    PreconditionFailed,
    parse_error_response,
)
from callfs.client.grants import GrantMethods
from callfs.client.history import HISTORY, HistoryMethods, Retention, parse_retention
from callfs.client.policies import PolicyMethods
from callfs.client.retries import Retries, may_retry
from callfs.client.sign_in import SignInMethods
from callfs.client.usage import UsageMethods
from callfs.client.values import (
    METADATA_PREFIX,
    NOT_CALLFS,
    TAGS_HEADER,
    Entry,
    Link,
    OwnLink,
    Stored,
    UnfinishedUpload,
    User,
    from_headers,
    from_listing,
    from_microseconds,
    parse_own_link,
    parse_upload,
    parse_user,
)
from callfs.client.webhooks import Webhook, WebhookTest, parse_webhook

PAGE_ENTRIES = 1000
MAX_DEPTH = 1000

_KEY = re.compile(r"[\x21-\x7e]+")
_METADATA_KEY = re.compile(r"[A-Za-z0-9_.-]+")
_FILES = "/v1/files"
_LINKS = "/v1/links"
_SEARCH = "/v1/search"
_WEBHOOKS = "/v1/webhooks"
_MUST_EXIST = {"If-Match": "*"}
_STORED_KEY = re.compile(r"cfs_\w+_[0-9a-f]{40}")
_CREATE_MODE, _SET_MTIME = "X-CallFS-Create-Mode", "X-CallFS-Set-MTime"


class Client(AccountMethods, GrantMethods, HistoryMethods, SignInMethods, PolicyMethods, UsageMethods):
    """
    A client for one server and one API key. It can be shared between threads.

    Paths are server paths, such as ``/docs/report.pdf``, as strings or path objects. Every method raises a subclass
    of :class:`~callfs.client.CallFSError` that identifies the cause of a failure.

    If the server or the network is temporarily unavailable, requests that are safe to repeat are retried: reads,
    ``mkdir``, ``change``, an unconditional ``write``, and any request that the server reports it did not execute.
    Any other change whose response was lost may have taken effect, and the caller must decide how to proceed.

    :param url: the server's base URL, such as ``https://files.example:8443``.
    :param key: an API key.
    :param timeout_seconds: how long a connection may stall.
    :param patience_seconds: how long a request is retried. Requests are not retried until the server has responded
        at least once.
    :param tls: the trusted certificates and any client certificate. The default is the system's trust store.
    :raises ValueError: the URL or the key is invalid.
    """

    def __init__(
        self,
        url: str,
        key: str,
        *,
        timeout_seconds: float = 60.0,
        patience_seconds: float = 60.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        if not isinstance(key, str) or _KEY.fullmatch(key) is None:
            raise ValueError("an API key must consist of visible ASCII characters without spaces")
        self._connections = ConnectionPool(url, {"Authorization": f"Bearer {key}"}, timeout_seconds, tls)
        self._retries = Retries(patience_seconds)
        self.url = self._connections.url
        self._stores_attributes = False
        # Older servers would ignore the headers that set a mode or mtime, but they do not accept such a key.
        self._sets_initial_attributes = _STORED_KEY.fullmatch(key) is not None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle keep-alive connections."""
        self._connections.close()

    # Metadata

    def stat(self, path: ServerPath, *, version: str | None = None) -> Entry:
        """
        Return the metadata of a file or directory, including the SHA-256 of a file.

        :param version: a version from :meth:`history`, instead of the current one.
        """
        target = _version_target(path, version)
        try:
            response = self._send(Request(method="HEAD", target=target, repeatable=True))
        except ApiError as error:
            if error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            # A HEAD response has no body to carry the error code, so repeat the request as a GET.
            response = self._send(
                Request(method="GET", target=target, headers={"Range": "bytes=0-0"}, repeatable=True)
            )
        response.close()
        return from_headers(path_text(path), response.headers)

    def list(
        self, path: ServerPath = "/", *, recursive: bool = False, max_depth: int | None = None
    ) -> Iterator[Entry]:
        """
        Yield the entries of a directory in bytewise path order, using constant memory.

        :param recursive: whether to include all descendants. A directory that the caller cannot read appears empty.
        :param max_depth: the maximum depth of a recursive listing. 0 lists only the directory's direct children.
        """
        if not recursive:
            yield from self._list(path, {})
            return
        is_limited = max_depth is not None and max_depth <= MAX_DEPTH
        remaining = None if max_depth is None else max_depth - MAX_DEPTH - 1
        # The directories at the server's depth limit. Each is listed where its contents sort, the last one first.
        deepest: list[str] = []
        top = 0
        for entry in self._list(
            path, {"recursive": "true", "max_depth": str(max_depth if is_limited else MAX_DEPTH)}
        ):
            while deepest and deepest[-1] < entry.path:
                yield from self.list(deepest.pop(), recursive=True, max_depth=remaining)
            yield entry
            top = top or entry.path.count("/")
            if not is_limited and entry.is_directory and entry.path.count("/") - top == MAX_DEPTH:
                deepest.append(f"{entry.path}/")
        while deepest:
            yield from self.list(deepest.pop(), recursive=True, max_depth=remaining)

    def _list(self, path: ServerPath, query: Mapping[str, str]) -> Iterator[Entry]:
        return map(from_listing, self._pages(_target(path, route="/v1/directories"), query, "items"))

    def find(
        self,
        path: ServerPath = "/",
        *,
        name: str | None = None,
        is_directory: bool | None = None,
        min_size: int | None = None,
        max_size: int | None = None,
        modified_after: datetime | None = None,
        modified_before: datetime | None = None,
        tags: Mapping[str, str | None] | None = None,
    ) -> Iterator[Entry]:
        """
        Yield the entries below a directory that meet all given conditions, in bytewise path order.

        :param name: a pattern for the whole name, such as ``*.jpg``. Case is ignored.
        :param min_size: the minimum size of a file in bytes, inclusive, as is ``max_size``.
        :param modified_after: the earliest modification time, inclusive. ``modified_before`` is exclusive.
        :param tags: the tags that a file must have. The value ``None`` matches any value.
        :raises ValueError: a tag contains a comma, or its key contains ``=``.
        """
        if any("=" in key or "," in key + (value or "") for key, value in (tags or {}).items()):
            raise ValueError("a tag cannot contain a comma, and its key cannot contain '='")
        query = {
            "name": name,
            "type": None if is_directory is None else "directory" if is_directory else "file",
            "min_size": min_size,
            "max_size": max_size,
            "modified_after": modified_after and time_text(modified_after),
            "modified_before": modified_before and time_text(modified_before),
            "tag": ",".join(key if value is None else f"{key}={value}" for key, value in tags.items())
            if tags
            else None,
        }
        given = {key: str(value) for key, value in query.items() if value is not None}
        return map(from_listing, self._pages(_target(path, route=_SEARCH), given, "items"))

    # Reading

    def open(
        self, path: ServerPath, *, start: int = 0, end: int | None = None, version: str | None = None
    ) -> Download:
        """
        Open a file for reading as a non-seekable binary stream.

        :param start: the offset of the first byte to read.
        :param end: the offset at which to stop (exclusive), or ``None`` for the end of the file.
        :param version: a version from :meth:`history`, instead of the current one.
        """
        return self._open(path, version, start, end, None)

    def read(self, path: ServerPath, *, version: str | None = None) -> bytes:
        """Read the whole content of a file, or of a version from :meth:`history`, into memory."""
        with self.open(path, version=version) as file:
            return file.readall()

    def download(
        self,
        path: ServerPath,
        target: str | os.PathLike[str],
        *,
        overwrite: bool = True,
        private: bool | None = None,
        dir_fd: int | None = None,
        progress: Progress | None = None,
        version: str | None = None,
    ) -> Entry:
        """
        Download a file to a local path, preserving its modification time.

        An existing local file is replaced only once the download is complete. If a large download is interrupted,
        calling this method again resumes it.

        :param overwrite: whether to replace an existing file. If false, it raises :class:`FileExistsError`.
        :param private: whether to keep other local users from reading the file. By default this is true if the
            file's mode on the server is private.
        :param dir_fd: an open directory that ``target`` is relative to. With it, a ``target`` that is a symlink,
            pipe or device raises :class:`FileExistsError`. Without it, a pipe or device is written to.
        :param progress: called with the number of bytes just received.
        :param version: a version from :meth:`history`, instead of the current one.
        :raises OSError: the local file cannot be written.
        """
        destination = local_files.Target(Path(target), dir_fd, overwrite, private)
        return local_files.save(
            destination, lambda start, etag: self._open(path, version, start, None, etag), progress
        )

    def _open(
        self, path: ServerPath, version: str | None, start: int, end: int | None, etag: str | None
    ) -> Download:
        target = _version_target(path, version)

        def request(headers: Mapping[str, str]) -> Response:
            return self._send(Request(method="GET", target=target, headers=headers, repeatable=True))

        return Download(path_text(path), request, start, end, {} if etag is None else {"If-Match": etag})

    # Writing

    def write(
        self,
        path: ServerPath,
        content: Content,
        *,
        content_type: str | None = None,
        overwrite: bool = True,
        if_match: str | None = None,
        private: bool = False,
        tags: Mapping[str, str] | None = None,
        metadata: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Stored:
        """
        Create a file or replace its content. The write is durable when this method returns.

        If the content can be read twice, the server verifies its checksum before replacing anything. Otherwise the
        checksum is verified after the write.

        :param content: bytes, a file opened in binary mode, or an iterable of byte chunks.
        :param content_type: the media type. By default it is guessed from the file extension.
        :param overwrite: whether to replace an existing file. If false, an existing file raises
            :class:`~callfs.client.PreconditionFailed`.
        :param if_match: the entity tag that the file must still have.
        :param private: whether to make the file private. Other users cannot read the new content at any time.
        :param tags: the file's tags. They replace those of an existing file, as ``metadata`` does.
        :param metadata: the file's user metadata. Keys and values must be ASCII.
        :param progress: called with the number of bytes just sent.
        """
        path = path_text(path)
        body, media_type = body_of(content, progress), content_type or content_type_of(path)
        attributes = self._attribute_headers(tags, metadata)

        def send(path: str, conditions: Mapping[str, str]) -> Stored:
            return self._write(path, body, media_type, {**conditions, **attributes})

        conditions = _conditions(overwrite, if_match)
        return (
            self._write_private(path, conditions, send, os.urandom(8).hex()) if private else send(path, conditions)
        )

    def _attribute_headers(
        self, tags: Mapping[str, str] | None, metadata: Mapping[str, str] | None
    ) -> dict[str, str]:
        """Return the headers for tags and user metadata, after checking that the server would not ignore them."""
        for key, value in (metadata or {}).items():
            if _METADATA_KEY.fullmatch(key) is None or not (value.isascii() and value.isprintable()):
                raise ValueError(
                    f"the metadata {key!r} must be ASCII, and its key can contain only letters, digits and -_."
                )
        headers = {METADATA_PREFIX + key: value for key, value in (metadata or {}).items()}
        if tags:
            headers[TAGS_HEADER] = urlencode(tags, quote_via=quote, errors="surrogateescape")
        if headers and not self._stores_attributes:
            try:
                self._json(Request(method="GET", target=f"{_SEARCH}/?limit=1", repeatable=True))
            except NotFound as error:
                raise NotFound(f"{self.url} is too old to store tags and user metadata", code=error.code) from error
            self._stores_attributes = True
        return headers

    def _write(
        self, path: str, body: Body, media_type: str, conditions: Mapping[str, str], mtime: datetime | None = None
    ) -> Stored:
        headers = {**conditions, _SET_MTIME: mtime.isoformat()} if mtime else dict(conditions)
        if not body.repeatable:
            metadata = {"path": path, "filetype": media_type, "overwrite": "true"}
            sent = piped_uploads.send(self._send_once, self._retries, body, _target(path), metadata, headers)
            if isinstance(sent, Stored):
                return self._ensure_mtime(path, self._verify(path, sent, body), mtime)
            body = sent
        headers["Content-Type"] = media_type
        if body.repeatable:
            headers["Content-Digest"] = f"sha-256=:{b64encode(body.digest()).decode()}:"
        idempotent = "If-None-Match" not in conditions and conditions.get("If-Match", "*") == "*"
        response = self._execute(
            Request(method="PUT", target=_target(path), headers=headers, body=body, repeatable=idempotent)
        )
        stored = _stored(response) if body.repeatable else self._verify(path, _stored(response), body)
        return stored if "X-CallFS-MTime" in response.headers else self._ensure_mtime(path, stored, mtime)

    def _ensure_mtime(self, path: str, stored: Stored, mtime: datetime | None) -> Stored:
        """Set the mtime of a written file separately, if the server may have ignored the request header."""
        if mtime is not None and not self._sets_initial_attributes:
            # If another client has already replaced the file, leave the mtime of its content alone.
            with suppress(PreconditionFailed):
                self.change(path, mtime=mtime, if_match=stored.etag)
        return stored

    def _write_private(
        self, path: str, conditions: Mapping[str, str], send: Callable[[str, Mapping[str, str]], Stored], token: str
    ) -> Stored:
        """
        Write a file that is private before it receives its content.

        An older server creates every file readable by all users. A new file is then created empty under a temporary
        name, made private, filled and then renamed.

        :param send: writes the content to a path, with the given precondition headers.
        :param token: 16 hexadecimal digits for the temporary name.
        """
        try:
            entry = self.stat(path)
        except FileNotFound:
            entry = None
        if path.endswith("/") or (entry is not None and entry.is_directory):
            raise NotAFile(f"{path} is a directory")
        if entry is not None:
            if not entry.is_private:
                self._patch(path, {"mode": mode_text(entry.mode & 0o700)}, conditions, True)
            # If the file is deleted in the meantime, the write must not create a public one.
            return send(path, {**_MUST_EXIST, **conditions})
        if "If-Match" in conditions:
            raise PreconditionFailed(f"{path} does not exist")
        if self._sets_initial_attributes or self._keeps_history(path.rpartition("/")[0]):
            return send(path, {_CREATE_MODE: "0600", "If-None-Match": "*"})
        temporary = f"{path.rpartition('/')[0]}/.{token}{local_files.PARTIAL_SUFFIX}"
        # Never reuse a file that an interrupted attempt left, because another user could have created it instead.
        with suppress(FileNotFound):
            self.remove(temporary)
        try:
            empty = self.write(temporary, b"", overwrite=False)
            self.change(temporary, mode=0o600, if_match=empty.etag)
            stored = send(temporary, _MUST_EXIST)
            fields = {"destination": path, "overwrite": not conditions}
            moved = self._json(_json_request("PATCH", _target(temporary), fields, _if_match(stored.etag)))
        except BaseException:
            with suppress(CallFSError):
                self._send_once(Request(method="DELETE", target=_target(temporary))).read()
            raise
        return Stored(moved["path"], stored.etag, True)

    def _keeps_history(self, directory: str) -> bool:
        """Return whether a temporary file would enter the history. If so, all nodes can create private files."""
        try:
            return bool(self.policy(directory).effective_history["keep"])
        except FileNotFound:
            return bool(directory) and self._keeps_history(directory.rpartition("/")[0])
        except ApiError:
            return False

    def upload(
        self,
        source: str | os.PathLike[str],
        path: ServerPath,
        *,
        content_type: str | None = None,
        overwrite: bool = True,
        private: bool = False,
        tags: Mapping[str, str] | None = None,
        metadata: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Stored:
        """
        Upload a local file, preserving its modification time. The parameters are the same as for :meth:`write`.

        If a large upload is interrupted, calling this method again resumes it. If the file grows during the upload,
        the stored file has the length that it had at the start.

        :raises OSError: the local file cannot be read.
        :raises ChecksumMismatch: the file was modified during the upload, and nothing was stored.
        """
        path = path_text(path)
        media_type, conditions = content_type or content_type_of(path), _conditions(overwrite, None)
        attributes = self._attribute_headers(tags, metadata)
        with Path(source).open("rb") as file:

            def send(path: str, conditions: Mapping[str, str]) -> Stored:
                return self._upload(file, path, media_type, {**conditions, **attributes}, progress)

            if not private:
                return send(path, conditions)
            # Every attempt uses the same temporary name, so that it can resume the previous one.
            token = hashlib.sha256(os.fsencode(f"{os.uname().nodename}:{os.path.abspath(source)}:{path}"))
            return self._write_private(path, conditions, send, token.hexdigest()[:16])

    def _upload(
        self, file: BinaryIO, path: str, media_type: str, conditions: Mapping[str, str], progress: Progress | None
    ) -> Stored:
        # Read the mtime before the content. Otherwise old content could get the mtime of a later change and appear
        # up to date.
        status = os.fstat(file.fileno())
        mtime = from_microseconds(status.st_mtime_ns // 1000)
        if stat.S_ISREG(status.st_mode) and status.st_size >= resumed_uploads.MIN_RESUMABLE_BYTES:
            overwrite = "false" if "If-None-Match" in conditions else "true"
            metadata = {"path": path, "overwrite": overwrite, "filetype": media_type, "mtime": mtime.isoformat()}
            uploader = resumed_uploads.Uploader(self.url, self._send_once, self._retries, progress)
            # Fall back to a single request if the server does not support resumable uploads.
            with suppress(NotFound):
                return uploader.send(file, status.st_size, _target(path), metadata, conditions)
        # Pipes, devices and the files in /proc report no size although they have content.
        body = (
            part_of(file, 0, status.st_size, progress)
            if stat.S_ISREG(status.st_mode) and status.st_size
            else body_of(iter(lambda: file.read(CHUNK_BYTES), b""), progress)
        )
        return self._write(path, body, media_type, conditions, mtime)

    def mkdir(self, path: ServerPath, *, private: bool = False) -> bool:
        """
        Create a directory and any missing parents. Return whether the directory was created.

        :param private: whether to make a new directory private.
        """
        is_atomic = private and self._sets_initial_attributes
        headers = {_CREATE_MODE: "0700"} if is_atomic else {}
        request = Request(method="POST", target=_target(path).rstrip("/") + "/", headers=headers, repeatable=True)
        is_created = self._execute(request).status == HTTPStatus.CREATED
        if is_created and private and not is_atomic:
            self.change(path, mode=0o700)
        return is_created

    def copy(self, source: ServerPath, path: ServerPath, *, overwrite: bool = False) -> Stored:
        """Copy a file on the server."""
        target = _target(path, {"copy_from": path_text(source)})
        return _stored(
            self._execute(Request(method="PUT" if overwrite else "POST", target=target, repeatable=overwrite))
        )

    # Other operations

    def move(self, source: ServerPath, path: ServerPath, *, overwrite: bool = False) -> None:
        """Move or rename a file or a directory tree, creating any missing parent directories."""
        fields = {"destination": path_text(path), "overwrite": overwrite, "create_parents": True}
        self._patch(source, fields, {}, False)

    def change(
        self,
        path: ServerPath,
        *,
        mode: int | str | None = None,
        mtime: datetime | None = None,
        content_type: str | None = None,
        headers: Mapping[str, str] | None = None,
        owner: str | None = None,
        tags: Mapping[str, str | None] | None = None,
        metadata: Mapping[str, str | None] | None = None,
        if_match: str | None = None,
    ) -> None:
        """
        Change the metadata of a file or directory.

        :param mode: permission bits, such as ``0o600`` or ``"0600"``.
        :param mtime: the modification time, as a timezone-aware value.
        :param headers: response headers to serve with the file: ``Cache-Control``, ``Content-Disposition``,
            ``Content-Encoding`` and ``Content-Language``. An empty string removes a header.
        :param owner: the new owner. Only administrators can change it.
        :param tags: the tags to set. The value ``None`` removes a tag, and other tags are unchanged.
        :param metadata: the user metadata to set, in the same way.
        :param if_match: the entity tag that the file must still have.
        """
        fields = {
            "mode": None if mode is None else mode_text(mode),
            "mtime": None if mtime is None else time_text(mtime),
            "content_type": content_type,
            "headers": headers,
            "owner": owner,
            "tags": tags,
            "metadata": metadata,
        }
        # These fields do not change the entity tag, so the precondition still holds on a retry.
        changes = {name: value for name, value in fields.items() if value is not None}
        self._patch(path, changes, _if_match(if_match), True)

    def remove(
        self, path: ServerPath, *, recursive: bool = False, if_match: str | None = None, permanent: bool = False
    ) -> Retention | None:
        """
        Delete a file or a directory.

        :param recursive: whether to delete a directory's contents as well.
        :param if_match: the entity tag that the file must still have.
        :param permanent: whether to bypass the trash. This requires the level ``manage``.
        :return: how to restore the entry, or ``None`` if it was not retained.
        """
        options = {"recursive": recursive, "permanent": permanent}
        target = _target(path, {name: "true" for name, is_set in options.items() if is_set})
        return parse_retention(
            self._execute(Request(method="DELETE", target=target, headers=_if_match(if_match))).headers
        )

    def share(
        self,
        path: ServerPath,
        *,
        seconds: int = 86_400,
        max_uses: int | None = None,
        password: str | None = None,
        upload: bool = False,
    ) -> Link:
        """
        Create a share link, which works without an API key.

        By default the link downloads a file once, or a directory's contents as a ZIP archive.

        :param seconds: how long the link is valid, at most a year. More than a day requires write permission.
        :param max_uses: how many times the link can be used. 0 means unlimited, and requires write permission.
        :param password: a password that is required before the link reveals or serves anything.
        :param upload: whether to create an upload link. It lets others upload any number of files to the directory
            without seeing its contents.
        """
        payload = {"path": path_text(path), "expiry_seconds": seconds, "max_uses": max_uses, "password": password}
        if upload:
            payload["kind"] = "upload"
        payload = {name: value for name, value in payload.items() if value is not None}
        try:
            response = self._json(_json_request("POST", f"{_LINKS}/generate", payload))
        except NotAFile:
            response = self._json(_json_request("POST", f"{_LINKS}/generate", payload | {"kind": "download"}))
        return Link(response["url"], response["token"], datetime.fromisoformat(response["expires_at"]))

    def links(self, *, all_users: bool = False) -> Sequence[OwnLink]:
        """
        Return the caller's links that are still usable, ordered by expiry time.

        :param all_users: whether to include those of all users. Only administrators can list them.
        """
        return [parse_own_link(item) for item in self._pages(_LINKS, {"all": "true"} if all_users else {}, "links")]

    def unshare(self, link_id: str) -> None:
        """Revoke a link. Administrators can revoke any user's."""
        self._execute(Request(method="DELETE", target=f"{_LINKS}/{quote(link_id)}"))

    def uploads(self, *, all_users: bool = False) -> Sequence[UnfinishedUpload]:
        """
        Return the caller's unfinished uploads on the node that receives the request.

        :param all_users: whether to include those of all users. Only administrators can list them.
        """
        target = resumed_uploads.UPLOADS + ("?all=true" if all_users else "")
        response = self._json(Request(method="GET", target=target, repeatable=True))
        return [parse_upload(item) for item in response["uploads"]]

    def delete_upload(self, upload_id: str) -> None:
        """Delete an unfinished upload and its data. Administrators can delete any user's."""
        self._execute(Request(method="DELETE", target=f"{resumed_uploads.UPLOADS}/{quote(upload_id, safe='')}"))

    # Changes

    def changes(
        self,
        path: ServerPath = "/",
        cursor: str | None = None,
        *,
        wait_seconds: float = 0,
        limit: int | None = None,
    ) -> ChangePage:
        """
        Return the next changes at and below a path, which need not exist.

        :param cursor: the cursor of an earlier page or change. By default the page starts at the present.
        :param wait_seconds: how long to wait if there is no change yet, at most 300.
        :param limit: the maximum number of changes, at most 1,000.
        :raises CursorExpired: the server no longer has all changes after the cursor.
        """
        return parse_page(self._json(_changes_request(path, cursor, wait_seconds, limit)))

    def watch(
        self,
        path: ServerPath = "/",
        cursor: str | None = None,
        *,
        on_outage: Callable[[CallFSError], object] | None = None,
    ) -> Watch:
        """
        Return an endless iterator over the changes at and below a path, which need not exist.

        The iterator waits out an outage of any length without missing a change. It raises
        :class:`~callfs.client.CursorExpired` if the server no longer has the next change.

        :param cursor: the cursor to resume from. By default the iterator starts at the time of this call.
        :param on_outage: called with the error of each failed attempt to reach the server.
        """

        def read(cursor: str, wait_seconds: float) -> ChangePage:
            return parse_page(_parse_json(self._send_once(_changes_request(path, cursor, wait_seconds)).read()))

        first = self.changes(path, cursor)
        return Watch(read, first, cursor or first.cursor, on_outage)

    # Webhooks, for administrators

    def add_webhook(self, url: str, path: ServerPath = "/") -> Webhook:
        """Have all later changes at and below a path posted to a URL. Only this result includes the secret."""
        return parse_webhook(self._json(_json_request("POST", _WEBHOOKS, {"url": url, "path": path_text(path)})))

    def webhooks(self) -> Sequence[Webhook]:
        """Return all webhooks, oldest first."""
        response = self._json(Request(method="GET", target=_WEBHOOKS, repeatable=True))
        return [parse_webhook(item) for item in response["webhooks"]]

    def test_webhook(self, webhook_id: str) -> WebhookTest:
        """Send a signed test message to a webhook's receiver, and return the outcome."""
        response = self._json(Request(method="POST", target=f"{_WEBHOOKS}/{quote(webhook_id, safe='')}/test"))
        return WebhookTest(response["delivered"], response["status"], response["error"])

    def enable_webhook(self, webhook_id: str) -> None:
        """Resume a disabled webhook, or retry a failing one immediately."""
        target = f"{_WEBHOOKS}/{quote(webhook_id, safe='')}/enable"
        self._execute(Request(method="POST", target=target, repeatable=True))

    def remove_webhook(self, webhook_id: str) -> None:
        """Remove a webhook. Its undelivered changes are not sent."""
        self._execute(Request(method="DELETE", target=f"{_WEBHOOKS}/{quote(webhook_id, safe='')}"))

    # Users

    def whoami(self) -> User:
        """Return the user that the API key belongs to."""
        return parse_user(self._json(Request(method="GET", target="/v1/whoami", repeatable=True)))

    def users(self) -> Sequence[User]:
        """Return the names and roles of all users. Only administrators can list them."""
        response = self._json(Request(method="GET", target="/v1/users", repeatable=True))
        return [parse_user(item) for item in response["users"]]

    # Requests

    def _patch(
        self, path: ServerPath, fields: Mapping[str, Any], headers: Mapping[str, str], repeatable: bool
    ) -> None:
        self._execute(replace(_json_request("PATCH", _target(path), fields, headers), repeatable=repeatable))

    def _verify(self, path: str, stored: Stored, body: Body) -> Stored:
        entry = self.stat(path)
        if entry.etag == stored.etag and entry.sha256 not in (None, body.digest()):
            raise ContentDamaged(
                f"{path} was corrupted in transit and the stored content is damaged; upload it again"
            )
        return stored

    def _pages(self, target: str, query: Mapping[str, str], field: str) -> Iterator[Any]:
        """Yield the items in ``field`` of every page of a listing."""
        query = {"limit": str(PAGE_ENTRIES), **query}
        while True:
            page = self._json(
                Request(
                    method="GET", target=f"{target}?{urlencode(query, errors='surrogateescape')}", repeatable=True
                )
            )
            yield from page[field]
            if not page.get("next_cursor"):
                return
            query["cursor"] = page["next_cursor"]

    def _json(self, request: Request) -> Any:
        return _parse_json(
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
        response = self._connections.send(request)
        if response.status < HTTPStatus.MULTIPLE_CHOICES:
            return response
        raise parse_error_response(response.status, response.reason, response.headers, response.read())

    def _retry_predicate(self, request: Request) -> Any:
        def should_retry(error: CallFSError) -> bool:
            can_resend = self._connections.has_responded and (request.body.repeatable or not request.body.started)
            return can_resend and may_retry(error, idempotent=request.repeatable)

        return should_retry


def _target(path: ServerPath, query: Mapping[str, str] | None = None, route: str = _FILES) -> str:
    # Send local names that are not valid UTF-8 unchanged, so that the server reports the problem.
    quoted = quote(path_text(path)[1:], errors="surrogateescape")
    return f"{route}/{quoted}" + (f"?{urlencode(query, errors='surrogateescape')}" if query else "")


def _stored(response: Response) -> Stored:
    path = unquote(response.headers["Location"]).partition(_FILES)[2]
    return Stored(path, response.headers["ETag"], response.status == HTTPStatus.CREATED)


def _version_target(path: ServerPath, version: str | None) -> str:
    return _target(path) if version is None else _target(path, {"version": version}, HISTORY)


def _changes_request(
    path: ServerPath, cursor: str | None, wait_seconds: float, limit: int | None = None
) -> Request:
    given = {"cursor": cursor, "wait": f"{wait_seconds:.3f}" if wait_seconds else None, "limit": limit}
    target = _target(path, {name: str(value) for name, value in given.items() if value is not None}, "/v1/changes")
    return Request(method="GET", target=target, repeatable=True, wait_seconds=max(0, wait_seconds))


def _parse_json(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError as error:
        raise NotCallFS(NOT_CALLFS) from error


def _if_match(etag: str | None) -> dict[str, str]:
    return {} if etag is None else {"If-Match": etag}


def _conditions(overwrite: bool, etag: str | None) -> dict[str, str]:
    return _if_match(etag) if overwrite else {"If-None-Match": "*", **_if_match(etag)}


def _json_request(
    method: str, target: str, value: Mapping[str, Any], headers: Mapping[str, str] | None = None
) -> Request:
    content = json.dumps(value).encode()
    all_headers = {"Content-Type": "application/json", **(headers or {})}
    return Request(method=method, target=target, headers=all_headers, body=Body(lambda: (content,), len(content)))
