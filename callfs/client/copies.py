"""The client's methods that copy a file, on its server or from another one."""

import hashlib
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

from callfs.client import older_servers
from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import path_target
from callfs.client.bodies import CHUNK_BYTES, Progress, RangedBody, content_type_of
from callfs.client.connections import Request
from callfs.client.errors import CallFSError, ConnectionFailed, ContentChanged, FileNotFound, PreconditionFailed
from callfs.client.files import FileMethods, parse_stored, private_headers
from callfs.client.readers import KEEP, PRIVATE, SOURCE, check_intent
from callfs.client.values import READERS_HEADER, Entry, Stored
from callfs.client.writes import WriteMethods, encode_stored_headers, write_conditions


class CopyMethods(WriteMethods):
    """The methods of :class:`~callfs.client.Client` for copies."""

    def copy(
        self,
        source: ServerPath,
        path: ServerPath,
        *,
        overwrite: bool = False,
        if_private: ServerPath | None = None,
        share: bool = False,
        readers: str | None = None,
    ) -> Stored:
        """
        Copy a file on the server. A new copy is private if its source is, or if it leaves a private directory.

        :param if_private: as for :meth:`write`.
        :param share: whether only the source's own mode counts. Servers up to 0.3.0 make the copy private anyway.
        :param readers: ``source`` to copy as ``callfs cp`` does, ``keep`` as ``cp --share`` does, or ``private``.
            A private copy then also closes the file that it replaces, which otherwise keeps its readers.
        """
        check_intent(readers, SOURCE, KEEP, PRIVATE)
        original, path, share = path_text(source), path_text(path), share or readers == KEEP
        query = {"copy_from": original} | ({"share": "true"} if share else {})

        def send(path: str, headers: Mapping[str, str]) -> Stored:
            method, headers = "PUT" if overwrite else "POST", {**headers, **private_headers(if_private)}
            request = Request(method=method, target=path_target(path, query), headers=headers, repeatable=overwrite)
            return parse_stored(self._execute(request))

        if readers is None:
            return send(path, {})
        if self._accepts_intents(path):
            return self._with_readers(send(path, {READERS_HEADER: readers}), readers)
        existing = older_servers.find(self, path) if overwrite else None
        if existing is not None or readers == PRIVATE:  # otherwise, an older server's own rule is the same
            entry = self.stat(original)
            if entry.is_private or (not share and self._is_copy_private(entry, path)):
                return older_servers.copy_private(self, path, existing, send)
        if readers == PRIVATE:  # the server's own copy would be readable at first
            self.copy_from(
                self, original, path, overwrite=overwrite, private=True, if_private=if_private, keep_mtime=False
            )
            return Stored(path, self.stat(path).etag or "", existing is None, PRIVATE)
        stored = self._with_readers(send(path, {}), readers)
        return older_servers.ensure_shared(self, original, stored) if share else stored

    def _is_copy_private(
        self, source: Entry, target: str | None, stat: Callable[[str], Entry] | None = None
    ) -> bool:
        """
        Return whether a source is private or its copy leaves a private directory, if no server can decide that.

        :param target: the path of the copy, or ``None`` if it leaves the server.
        :param stat: looks up an ancestor instead of :meth:`stat`.
        """
        directory = source.path.rstrip("/")
        while not source.is_private and (directory := directory.rpartition("/")[0]):
            if target is not None and target.startswith(f"{directory}/"):
                break
            source = (stat or self.stat)(directory)
        return source.is_private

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

            def chunks(offset: int, size: int) -> Iterator[bytes]:
                if not size:
                    return
                try:
                    if unread and size < entry.size:
                        with suppress(IndexError):  # another part was faster
                            unread.pop().close()
                    is_first = unread and size == entry.size
                    end = None if offset + size == entry.size else offset + size
                    with unread.pop() if is_first else server._open(source, None, offset, end, entry.etag) as file:
                        yield from iter(lambda: file.read(min(size, CHUNK_BYTES)), b"")
                except (FileNotFound, PreconditionFailed) as error:
                    raise ContentChanged(f"{source} was replaced or deleted while it was being copied") from error
                except ConnectionFailed as error:
                    # The download has used up its own retries. This is also how a server reports a damaged file.
                    raise CallFSError(f"the download failed: {error}") from error

            body = RangedBody(chunks, entry.size, progress, entry.sha256)
            headers = self._attribute_headers(entry.tags, entry.metadata) | private_headers(if_private)
            headers |= encode_stored_headers(entry.headers)
            media_type, mtime = entry.content_type or content_type_of(path), entry.mtime if keep_mtime else None

            def send(path: str, conditions: Mapping[str, str]) -> Stored:
                all_headers = {**conditions, **headers}
                return self._send_file(server.url + source, body, path, media_type, all_headers, mtime)

            conditions = write_conditions(overwrite, None)
            if entry.is_private if private is None else private:
                token = hashlib.sha256(os.fsencode(f"{server.url}{source}:{path}")).hexdigest()[:16]
                self._store(path, conditions, send, PRIVATE, token, if_private)
            else:
                send(path, conditions)
        return entry
