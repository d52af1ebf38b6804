"""The client's methods that copy a file, on its server or from another one."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import path_target
from callfs.client.bodies import CHUNK_BYTES, Progress, RangedBody, content_type_of
from callfs.client.connections import Request
from callfs.client.errors import CallFSError, ConnectionFailed, ContentChanged, FileNotFound, PreconditionFailed
from callfs.client.files import FileMethods, parse_stored, private_headers
from callfs.client.readers import KEEP, PRIVATE, SOURCE, check_intent
from callfs.client.values import Entry, Stored
from callfs.client.writes import (
    WriteMethods,
    attribute_headers,
    encode_stored_headers,
    intent_headers,
    write_conditions,
)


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
        :param share: whether only the source's own mode counts.
        :param readers: ``source`` to copy as ``callfs cp`` does, ``keep`` as ``cp --share`` does, or ``private``.
            A private copy then also closes the file that it replaces, which otherwise keeps its readers.
        """
        check_intent(readers, SOURCE, KEEP, PRIVATE)
        original, path, share = path_text(source), path_text(path), share or readers == KEEP
        query = {"copy_from": original} | ({"share": "true"} if share else {})
        method, headers = "PUT" if overwrite else "POST", intent_headers(readers) | private_headers(if_private)
        request = Request(method=method, target=path_target(path, query), headers=headers, repeatable=overwrite)
        return self._with_readers(parse_stored(self._execute(request)), readers)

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
            headers = attribute_headers(entry.tags, entry.metadata) | private_headers(if_private)
            headers |= encode_stored_headers(entry.headers)
            media_type, mtime = entry.content_type or content_type_of(path), entry.mtime if keep_mtime else None
            intent = PRIVATE if (entry.is_private if private is None else private) else None
            headers |= write_conditions(overwrite, None) | intent_headers(intent)
            self._with_readers(self._send_file(server.url + source, body, path, media_type, headers, mtime), intent)
        return entry
