"""The client's methods that upload content."""

__lazy_modules__ = ["callfs.client.values.uploads"]

import os
import re
import stat
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote, urlencode

from callfs.client import piped_uploads, resumed_uploads
from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import path_target
from callfs.client.bodies import (
    CHUNK_BYTES,
    Body,
    Content,
    Progress,
    RangedBody,
    body_of,
    content_type_of,
    part_of,
    read_chunk,
)
from callfs.client.connections import Request
from callfs.client.downloads import Download
from callfs.client.errors import (
    ApiError,
    CallFSError,
    ContentDamaged,
    InsufficientStorage,
    PreconditionFailed,
    RateLimited,
)
from callfs.client.files import FileMethods, match_headers, parse_stored, private_headers
from callfs.client.readers import DIRECTORY, KEEP, LOCAL, PRIVATE, check_intent
from callfs.client.retries import is_cut, may_have_executed
from callfs.client.values import (
    METADATA_PREFIX,
    READERS_HEADER,
    STORED_HEADERS,
    TAGS_HEADER,
    Stored,
    from_microseconds,
    header_text,
)
from callfs.client.values.uploads import UnfinishedUpload, parse_upload

_METADATA_KEY = re.compile(r"[A-Za-z0-9_.-]+")
_SET_MTIME = "X-CallFS-Set-MTime"
_RESUMABLE_REFUSALS = (InsufficientStorage, RateLimited, PreconditionFailed)
"""
The errors after which one request may succeed, or give a better error. The server has no room for a resumable
upload on its own disk, or a conflict, for which such uploads have only one status.
"""


class WriteMethods(FileMethods):
    """The methods of :class:`~callfs.client.Client` for uploads."""

    def write(
        self,
        path: ServerPath,
        content: Content,
        *,
        content_type: str | None = None,
        overwrite: bool = True,
        if_match: str | None = None,
        private: bool = False,
        readers: str | None = None,
        if_private: ServerPath | None = None,
        tags: Mapping[str, str] | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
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
        :param readers: ``private``; ``keep`` for the readers of the replaced file, or else of the directory; or
            ``local`` if other users cannot read the local original, which makes a new file private outside
            homes and shares.
        :param if_private: a directory above the path that must still be private. Otherwise, nothing is written and
            :class:`~callfs.client.PreconditionFailed` is raised.
        :param tags: the file's tags. They replace those of an existing file, as ``metadata`` does.
        :param metadata: the file's user metadata. Keys and values must be ASCII.
        :param headers: response headers to serve with the file: ``Cache-Control``, ``Content-Disposition``,
            ``Content-Encoding`` and ``Content-Language``.
        :param progress: called with the number of bytes just sent.
        """
        path = path_text(path)
        if isinstance(content, Download):  # as a seekable file, it would be downloaded twice
            content = iter(partial(read_chunk, content.read1), b"")
        body, media_type = body_of(content, progress), content_type or content_type_of(path)
        attributes = encode_stored_headers(headers or {})
        attributes |= attribute_headers(tags, metadata) | private_headers(if_private)
        intent = _intent(private, readers)
        options = write_conditions(overwrite, if_match) | attributes | intent_headers(intent)
        return self._with_readers(self._write(path, body, media_type, options), intent)

    def _write(
        self, path: str, body: Body, media_type: str, conditions: Mapping[str, str], mtime: datetime | None = None
    ) -> Stored:
        """Send content in one request if a proxy would accept that, and otherwise in parts."""
        if not isinstance(body, RangedBody):
            return self._put(path, body, media_type, conditions, mtime)
        if body.size <= resumed_uploads.MAX_REQUEST_BYTES:
            return self._put_or_resume(None, body, path, media_type, conditions, mtime)
        try:
            return self._send_in_parts(None, body, path, media_type, conditions, mtime)
        except _RESUMABLE_REFUSALS as error:
            refusal = error
        try:
            return self._put(path, body, media_type, conditions, mtime)
        except ApiError as error:
            if not error.code and error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise refusal from None
            raise

    def _put_or_resume(
        self,
        source: str | None,
        body: RangedBody,
        path: str,
        media_type: str,
        conditions: Mapping[str, str],
        mtime: datetime | None,
    ) -> Stored:
        """Send content in one request, which is fastest. Once that was interrupted, use a resumable upload."""
        put = partial(self._put, path, body, media_type, conditions, mtime)
        if body.size < resumed_uploads.MIN_RESUMED_BYTES:
            return put()
        is_resuming = True

        def first_attempt() -> Stored | None:
            nonlocal is_resuming
            try:
                return put(restarts=False)
            except CallFSError as error:
                may_repeat = _is_idempotent(conditions) or not may_have_executed(error)
                is_resuming = is_cut(error) and body.started and may_repeat
                if not is_resuming:
                    raise
            body.undo_progress()
            return None

        try:
            return self._send_in_parts(source, body, path, media_type, conditions, mtime, first_attempt)
        except ApiError as error:
            is_blocked = not error.code and error.status < HTTPStatus.INTERNAL_SERVER_ERROR  # by a proxy
            if not (is_resuming and (is_blocked or isinstance(error, _RESUMABLE_REFUSALS))):
                raise
        return put()

    def _put(
        self,
        path: str,
        body: Body,
        media_type: str,
        conditions: Mapping[str, str],
        mtime: datetime | None,
        *,
        restarts: bool = True,
    ) -> Stored:
        """Send content in one request, unless it is a long stream."""
        headers = {**conditions, _SET_MTIME: mtime.isoformat()} if mtime else dict(conditions)
        if not body.repeatable:
            metadata = {"path": path, "filetype": media_type, "overwrite": "true", **_header_metadata(headers)}
            sent = piped_uploads.send(self._send_once, self._retries, body, path_target(path), metadata, headers)
            if isinstance(sent, Stored):
                return self._verify(path, sent, body)
            body = sent
        headers["Content-Type"] = media_type
        headers["Content-Digest"] = f"sha-256=:{b64encode(body.digest()).decode()}:"
        request = Request(method="PUT", target=path_target(path), headers=headers, body=body, restarts=restarts)
        return parse_stored(self._execute(replace(request, repeatable=_is_idempotent(conditions))))

    def _with_readers(self, stored: Stored, intent: str | None) -> Stored:
        """Look up the readers of a written file if the response lacks them, as that of a resumed upload can."""
        if intent is None or stored.readers is not None:
            return stored
        if self.stat(stored.path).is_private:
            return replace(stored, readers=PRIVATE)
        if intent == PRIVATE:
            raise CallFSError(f"{stored.path} was written, but is not private; change its mode")
        return replace(stored, readers=DIRECTORY)

    def upload(
        self,
        source: str | os.PathLike[str],
        path: ServerPath,
        *,
        content_type: str | None = None,
        overwrite: bool = True,
        if_match: str | None = None,
        sha256: bytes | None = None,
        private: bool = False,
        readers: str | None = None,
        if_private: ServerPath | None = None,
        tags: Mapping[str, str] | None = None,
        metadata: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        progress: Progress | None = None,
    ) -> Stored:
        """
        Upload a local file, preserving its modification time. The parameters are the same as for :meth:`write`.

        If a large upload is interrupted, calling this method again resumes it. A file of 1 to 32 MiB starts over
        once, and is resumed from then on. If the file grows during the upload, the stored file has the length that
        it had at the start.

        :param sha256: the digest that the content must have. The source must then be a regular file.
        :raises OSError: the local file cannot be read.
        :raises ChecksumMismatch: the file was modified during the upload, and nothing was stored.
        """
        path = path_text(path)
        media_type, conditions = content_type or content_type_of(path), write_conditions(overwrite, if_match)
        attributes = encode_stored_headers(headers or {})
        attributes |= attribute_headers(tags, metadata) | private_headers(if_private)
        intent = _intent(private, readers)
        options = conditions | attributes | intent_headers(intent)
        with Path(source).open("rb") as file:
            return self._with_readers(self._upload(file, path, media_type, options, progress, sha256), intent)

    def _upload(
        self,
        file: BinaryIO,
        path: str,
        media_type: str,
        conditions: Mapping[str, str],
        progress: Progress | None,
        sha256: bytes | None = None,
    ) -> Stored:
        # Read the mtime before the content. Otherwise old content could get the mtime of a later change and appear
        # up to date.
        status = os.fstat(file.fileno())
        mtime = from_microseconds(status.st_mtime_ns // 1000)
        # Pipes, devices and the files in /proc report no size although they have content.
        if sha256 is None and not (stat.S_ISREG(status.st_mode) and status.st_size):
            body = body_of(iter(lambda: file.read(CHUNK_BYTES), b""), progress)
            return self._write(path, body, media_type, conditions, mtime)
        source = os.path.abspath(os.fsdecode(file.name))
        return self._send_file(
            source, part_of(file, 0, status.st_size, progress, sha256), path, media_type, conditions, mtime
        )

    def _send_file(
        self,
        source: str,
        body: RangedBody,
        path: str,
        media_type: str,
        conditions: Mapping[str, str],
        mtime: datetime | None,
    ) -> Stored:
        """Send a file. Unless it is small, a later call with the same ``source`` can resume the upload."""
        if body.size < resumed_uploads.MIN_RESUMABLE_BYTES:
            return self._put_or_resume(source, body, path, media_type, conditions, mtime)
        return self._send_in_parts(source, body, path, media_type, conditions, mtime)

    def _send_in_parts(
        self,
        source: str | None,
        body: RangedBody,
        path: str,
        media_type: str,
        conditions: Mapping[str, str],
        mtime: datetime | None,
        first_attempt: Callable[[], Stored | None] | None = None,
    ) -> Stored:
        """See :meth:`callfs.client.resumed_uploads.Uploader.send`."""
        overwrite = "false" if "If-None-Match" in conditions else "true"
        metadata = {"path": path, "overwrite": overwrite, "filetype": media_type}
        metadata |= {"mtime": mtime.isoformat()} if mtime else {}
        metadata |= _header_metadata(conditions)
        conditions = {**conditions, **self._lock_headers()}  # an upload that began under other locks starts anew
        uploader = resumed_uploads.Uploader(self.url, self._send_once, self._retries)
        return uploader.send(source, body, path_target(path), metadata, conditions, first_attempt)

    def _verify(self, path: str, stored: Stored, body: Body) -> Stored:
        entry = self.stat(path)
        if entry.etag == stored.etag and entry.sha256 not in (None, body.digest()):
            raise ContentDamaged(
                f"{path} was corrupted in transit and the stored content is damaged; upload it again"
            )
        return stored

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


def _is_idempotent(conditions: Mapping[str, str]) -> bool:
    """Return whether a write with these preconditions succeeds again after it has succeeded."""
    return "If-None-Match" not in conditions and conditions.get("If-Match", "*") == "*"


def _intent(private: bool, readers: str | None) -> str | None:
    check_intent(readers, KEEP, PRIVATE, LOCAL)
    if private and readers not in (None, PRIVATE):
        raise ValueError(f"private=True contradicts readers={readers!r}; give only one of them")
    return PRIVATE if private else readers


def intent_headers(intent: str | None) -> dict[str, str]:
    """Return the header that states an optional intent."""
    return {} if intent is None else {READERS_HEADER: intent}


def attribute_headers(tags: Mapping[str, str] | None, metadata: Mapping[str, str] | None) -> dict[str, str]:
    """Return the request headers that store tags and user metadata with a file."""
    for key, value in (metadata or {}).items():
        if _METADATA_KEY.fullmatch(key) is None or not (value.isascii() and value.isprintable()):
            raise ValueError(
                f"the metadata {key!r} must be ASCII, and its key can contain only letters, digits and -_."
            )
    headers = {METADATA_PREFIX + key: value for key, value in (metadata or {}).items()}
    if tags:
        headers[TAGS_HEADER] = urlencode(tags, quote_via=quote, errors="surrogateescape")
    return headers


def encode_stored_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the request headers that store these ``headers`` with a file."""
    for name, value in headers.items():
        if name.lower() not in STORED_HEADERS:
            raise ValueError(
                f"the header {name!r} cannot be stored; use {', '.join(sorted(STORED_HEADERS))}, or the arguments "
                "content_type and metadata"
            )
        if not isinstance(value, str):
            raise TypeError(f"the header {name!r} must be a string, not {type(value).__name__}")
    return {name.lower(): value.encode().decode("latin-1") for name, value in headers.items()}


def _header_metadata(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the metadata with which a resumable upload stores the stored headers among a request's."""
    return {f"callfs-{name}": header_text(value) for name, value in headers.items() if name in STORED_HEADERS}


def write_conditions(overwrite: bool, etag: str | None) -> dict[str, str]:
    """Return the precondition headers of a write."""
    return match_headers(etag) if overwrite else {"If-None-Match": "*", **match_headers(etag)}
