"""The client's methods that list, read, move, change and delete files."""

__lazy_modules__ = ["callfs.client.local_files", "callfs.client.moves", "callfs.client.values.retention"]

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote, unquote

from callfs.client.arguments import ServerPath, mode_text, path_text, time_text
from callfs.client.base import FILES, json_request, path_target
from callfs.client.bodies import Progress
from callfs.client.connections import Request, Response
from callfs.client.downloads import Download, Fetch
from callfs.client.errors import ApiError, FileNotFound, NotADirectory, NotCallFS
from callfs.client.history import HISTORY, parse_retention
from callfs.client.local_files import Target, save
from callfs.client.moves import Moved, parse_moved
from callfs.client.readers import LOCAL, PRIVATE, ReaderMethods
from callfs.client.values import NOT_CALLFS, READERS_HEADER, Entry, Stored, from_headers, from_listing
from callfs.client.values.retention import Retention

MAX_DEPTH = 1000
SEARCH = "/v1/search"
CREATE_MODE = "X-CallFS-Create-Mode"


class FileMethods(ReaderMethods):
    """The methods of :class:`~callfs.client.Client` for files and directories, except uploads."""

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

    def exists(self, path: ServerPath) -> bool:
        """Return whether a file or directory exists. If the server cannot or may not tell, its error is raised."""
        try:
            self.stat(path)
        except FileNotFound, NotADirectory:
            return False
        return True

    def list(
        self,
        path: ServerPath = "/",
        *,
        recursive: bool = False,
        max_depth: int | None = None,
        details: bool = False,
    ) -> Iterator[Entry]:
        """
        Yield the entries of a directory in bytewise path order, using constant memory.

        :param recursive: whether to include all descendants. A directory that the caller cannot read appears empty.
        :param max_depth: the maximum depth of a recursive listing. 0 lists only the directory's direct children.
        :param details: whether readable files include all that :meth:`stat` returns.
        """
        query = {"details": "true"} if details else {}
        if not recursive:
            yield from self._list(path, query)
            return
        is_limited = max_depth is not None and max_depth <= MAX_DEPTH
        remaining = None if max_depth is None else max_depth - MAX_DEPTH - 1
        # The directories at the server's depth limit. Each is listed where its contents sort, the last one first.
        deepest: list[str] = []
        top = 0
        for entry in self._list(
            path, query | {"recursive": "true", "max_depth": str(max_depth if is_limited else MAX_DEPTH)}
        ):
            while deepest and deepest[-1] < entry.path:
                yield from self.list(deepest.pop(), recursive=True, max_depth=remaining, details=details)
            yield entry
            top = top or entry.path.count("/")
            if not is_limited and entry.is_directory and entry.path.count("/") - top == MAX_DEPTH:
                deepest.append(f"{entry.path}/")
        while deepest:
            yield from self.list(deepest.pop(), recursive=True, max_depth=remaining, details=details)

    def _list(self, path: ServerPath, query: Mapping[str, str]) -> Iterator[Entry]:
        return map(from_listing, self._pages(path_target(path, route="/v1/directories"), query, "items"))

    def find(
        self,
        path: ServerPath = "/",
        *,
        query: str | None = None,
        words: str | None = None,
        name: str | None = None,
        ignore_accents: bool = False,
        is_directory: bool | None = None,
        min_size: int | None = None,
        max_size: int | None = None,
        modified_after: datetime | None = None,
        modified_before: datetime | None = None,
        tags: Mapping[str, str | None] | None = None,
    ) -> Iterator[Entry]:
        """
        Yield the entries below a directory that meet all given conditions, in bytewise path order.

        :param query: words and quoted phrases that the path must all contain, at least one of them in the name.
            ``2024 return`` finds ``/Taxes/2024/return.pdf``.
        :param words: words that the name must all contain. Case, accents and order are ignored.
        :param name: a pattern for the whole name, such as ``*.jpg``. Case is ignored.
        :param ignore_accents: whether ``name`` also ignores accents, so that ``resume*`` finds ``Résumé.pdf``.
        :param min_size: the minimum size of a file in bytes, inclusive, as is ``max_size``.
        :param modified_after: the earliest modification time, inclusive. ``modified_before`` is exclusive.
        :param tags: the tags that a file must have. The value ``None`` matches any value.
        :raises ValueError: a tag contains a comma, or its key contains ``=``.
        """
        if any("=" in key or "," in key + (value or "") for key, value in (tags or {}).items()):
            raise ValueError("a tag cannot contain a comma, and its key cannot contain '='")
        filters = {
            "query": query,
            "words": words,
            "name": name,
            "ignore_accents": "true" if ignore_accents else None,
            "type": None if is_directory is None else "directory" if is_directory else "file",
            "min_size": min_size,
            "max_size": max_size,
            "modified_after": modified_after and time_text(modified_after),
            "modified_before": modified_before and time_text(modified_before),
            "tag": ",".join(key if value is None else f"{key}={value}" for key, value in tags.items())
            if tags
            else None,
        }
        given = {key: str(value) for key, value in filters.items() if value is not None}
        return map(from_listing, self._pages(path_target(path, route=SEARCH), given, "items"))

    def open(
        self, path: ServerPath, *, start: int = 0, end: int | None = None, version: str | None = None
    ) -> Download:
        """
        Open a file for reading as a seekable binary file. See :class:`Download`.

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
        destination = Target(Path(target), dir_fd, overwrite, private)
        return save(destination, lambda start, etag: self._open(path, version, start, None, etag), progress)

    def _open(
        self, path: ServerPath, version: str | None, start: int, end: int | None, etag: str | None
    ) -> Download:
        return Download(path_text(path), self._fetcher(path, version), start, end, match_headers(etag))

    def _open_entry(self, entry: Entry) -> Download:
        """Open the version of a file that :meth:`stat` has returned, without requesting any content yet."""
        return Download(entry.path, self._fetcher(entry.path, None), entry=entry)

    def _fetcher(self, path: ServerPath, version: str | None) -> Fetch:
        target = _version_target(path, version)
        return lambda headers: self._send(
            Request(method="GET", target=target, headers=headers, repeatable=True, is_download=True)
        )

    def mkdir(self, path: ServerPath, *, private: bool = False, if_private: ServerPath | None = None) -> bool:
        """
        Create a directory and any missing parents. Return whether the directory was created.

        :param private: whether to make a new directory private.
        :param if_private: as for :meth:`write`.
        """
        return self._mkdir(path, {CREATE_MODE: "0700"} if private else {}, if_private).status == HTTPStatus.CREATED

    def _mkdir_from_closed(self, path: ServerPath, if_private: ServerPath | None = None) -> bool:
        """Create the copy of a local directory that is closed to others. Return whether it is new and private."""
        response = self._mkdir(path, {READERS_HEADER: LOCAL}, if_private)
        return response.status == HTTPStatus.CREATED and response.headers.get(READERS_HEADER) == PRIVATE

    def _mkdir(self, path: ServerPath, headers: dict[str, str], if_private: ServerPath | None) -> Response:
        headers = private_headers(if_private) | headers
        request = Request(
            method="POST", target=path_target(path).rstrip("/") + "/", headers=headers, repeatable=True
        )
        return self._execute(request)

    def move(
        self,
        source: ServerPath,
        path: ServerPath,
        *,
        overwrite: bool = False,
        replace_directory: bool = False,
        if_match: str | None = None,
    ) -> None:
        """
        Move or rename a file or a directory tree, creating any missing parent directories.

        :param replace_directory: atomically replace the directory at ``path``, if there is one. It keeps its owner,
            grants, policy and links, and its old content goes to the trash.
        :param if_match: the entity tag that the source file must still have.
        """
        self.move_and_report(
            source, path, overwrite=overwrite, replace_directory=replace_directory, if_match=if_match
        )

    def move_and_report(
        self,
        source: ServerPath,
        path: ServerPath,
        *,
        overwrite: bool = False,
        replace_directory: bool = False,
        if_match: str | None = None,
        if_readable: bool = False,
        if_private: ServerPath | None = None,
    ) -> Moved:
        """
        Like :meth:`move`, but return who has gained or lost access, and how many links have ended.

        :param if_readable: as for :meth:`remove`.
        :param if_private: as for :meth:`write`.
        """
        fields = {"destination": path_text(path), "overwrite": overwrite, "create_parents": True}
        if replace_directory:
            fields["replace_directory"] = True
        headers = match_headers(if_match) | _readable_headers(if_readable) | private_headers(if_private)
        return parse_moved(self._json(json_request("PATCH", path_target(source), fields, headers)))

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
        request = json_request("PATCH", path_target(path), changes, match_headers(if_match))
        self._execute(replace(request, repeatable=True))

    def remove(
        self,
        path: ServerPath,
        *,
        recursive: bool = False,
        if_match: str | None = None,
        if_readable: bool = False,
        permanent: bool = False,
    ) -> Retention | None:
        """
        Delete a file or a directory.

        :param recursive: whether to delete a directory's contents as well.
        :param if_match: the entity tag that the file must still have.
        :param if_readable: whether you must still be able to read the entry, which its owner may have made private.
        :param permanent: whether to bypass the trash, and delete the versions too. This requires ``manage``.
        :return: how to restore the entry, or ``None`` if it was not retained.
        """
        options = {"recursive": recursive, "permanent": permanent}
        target = path_target(path, {name: "true" for name, is_set in options.items() if is_set})
        headers = match_headers(if_match) | _readable_headers(if_readable)
        return parse_retention(self._execute(Request(method="DELETE", target=target, headers=headers)).headers)


def find(client: FileMethods, path: str) -> Entry | None:
    """Return the entry at a path, if there is one."""
    try:
        return client.stat(path)
    except FileNotFound:
        return None


def parse_stored(response: Response) -> Stored:
    """Return the result of a write from its response."""
    if not ("Location" in response.headers and "ETag" in response.headers):
        raise NotCallFS(NOT_CALLFS)
    path = unquote(response.headers["Location"]).partition(FILES)[2]
    return Stored(
        path, response.headers["ETag"], response.status == HTTPStatus.CREATED, response.headers.get(READERS_HEADER)
    )


def _version_target(path: ServerPath, version: str | None) -> str:
    return path_target(path) if version is None else path_target(path, {"version": version}, HISTORY)


def private_headers(directory: ServerPath | None) -> dict[str, str]:
    """Return the header that makes a write depend on a private directory."""
    return {} if directory is None else {"X-CallFS-If-Private": quote("/" + path_text(directory).lstrip("/"))}


def _readable_headers(is_required: bool) -> dict[str, str]:
    return {"X-CallFS-If-Readable": "true"} if is_required else {}


def match_headers(etag: str | None) -> dict[str, str]:
    """Return the precondition headers for an optional entity tag."""
    return {} if etag is None else {"If-Match": etag}
