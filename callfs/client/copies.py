"""The client's method that copies a file from another server."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator, Mapping
from functools import partial

from callfs.client import resumed_uploads
from callfs.client.arguments import ServerPath, path_text
from callfs.client.bodies import CHUNK_BYTES, Body, Progress, content_type_of
from callfs.client.errors import CallFSError, ConnectionFailed, ContentChanged, FileNotFound, PreconditionFailed
from callfs.client.files import FileMethods, private_headers
from callfs.client.values import Entry, Stored
from callfs.client.writes import WriteMethods, write_conditions


class CopyMethods(WriteMethods):
    """The methods of :class:`~callfs.client.Client` for copies between servers."""

    def copy_from(
        self,
        server: FileMethods,
        source: ServerPath,
        path: ServerPath,
        *,
        overwrite: bool = True,
        private: bool | None = None,
        if_private: ServerPath | None = None,
        keep_mtime: bool = True,
        progress: Progress | None = None,
    ) -> Entry:
        """
        Copy a file from another server, with its type, tags, metadata and stored headers. Return its entry there.

        This server verifies the source's checksum before it replaces anything. If a large copy is interrupted,
        calling this method again resumes it. The other parameters are the same as for :meth:`write`.

        :param server: the client of the other server.
        :param private: whether to make the copy private. By default this is true if the source's mode is private.
        :param keep_mtime: whether the copy gets the modification time of the source.
        """
        path, source = path_text(path), path_text(source)
        with server.open(source) as download:
            entry, unread = download.entry, [download]

            def chunks(offset: int) -> Iterator[bytes]:
                if offset == entry.size:
                    return
                try:
                    is_first = unread and not offset
                    with unread.pop() if is_first else server._open(source, None, offset, None, entry.etag) as file:
                        yield from iter(lambda: file.read(min(entry.size, CHUNK_BYTES)), b"")
                except (FileNotFound, PreconditionFailed) as error:
                    raise ContentChanged(f"{source} was replaced or deleted while it was being copied") from error
                except ConnectionFailed as error:
                    # The download has used up its own retries. This is also how a server reports a damaged file.
                    raise CallFSError(f"the download failed: {error}") from error

            def rest(offset: int, progress: Progress | None) -> Body:
                digest = None if offset else entry.sha256
                return Body(partial(chunks, offset), entry.size - offset, progress=progress, sha256=digest)

            headers = self._attribute_headers(entry.tags, entry.metadata) | private_headers(if_private)
            headers |= {name: value.encode().decode("latin-1") for name, value in entry.headers.items()}
            media_type, mtime = entry.content_type or content_type_of(path), entry.mtime if keep_mtime else None

            def send(path: str, conditions: Mapping[str, str]) -> Stored:
                all_headers = {**conditions, **headers}
                return self._send_file(server.url + source, rest, path, media_type, all_headers, mtime, progress)

            conditions = write_conditions(overwrite, None)
            if entry.is_private if private is None else private:
                token = hashlib.sha256(os.fsencode(f"{server.url}{source}:{path}")).hexdigest()[:16]
                stored = self._write_private(path, conditions, send, token, if_private)
            else:
                stored = send(path, conditions)
        if entry.headers and entry.size >= resumed_uploads.MIN_RESUMABLE_BYTES:  # such an upload ignores them
            self.change(path, headers=entry.headers, if_match=stored.etag)
        return entry
