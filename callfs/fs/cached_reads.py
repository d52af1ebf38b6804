"""
Reads of small files that are in memory, for the short path of the HTTP server.

They apply the rules of :mod:`callfs.fs.read`, but never wait, refuse, log or repair. In any such case they return
``None`` and leave no trace, and the caller repeats the read in the ordinary way.
"""

import time
from collections.abc import Callable, Sequence

from callfs.backends.interfaces import ContentReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.encryption.inline import from_stored
from callfs.fs.access import relies_on_grants
from callfs.fs.context import FileContext
from callfs.fs.types import OpenFile
from callfs.metadata.interfaces import ImmediateReads
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, Inode, LocalPlacement, Principal, S3Placement
from callfs.permissions import Access
from callfs.storage.content.one_copy import intact_inline, is_intact_content
from callfs.storage.content.stored_crc import crc_of
from callfs.storage.placement.rules import LOCAL_BACKEND, backend_type


class CachedFile:
    """
    A file that a principal may read.

    :param chain: the inodes along its path, root first.
    :param inline: its inline content in the stored form, if it has any.
    :ivar is_opened: whether its content has been read.
    :ivar disk_seconds: the time that reading its blob took, if that is on this node's disk.
    """

    __slots__ = ("chain", "disk_seconds", "inline", "inode", "is_opened", "lookup_seconds", "principal")

    def __init__(
        self, principal: Principal, chain: Sequence[Inode], inline: bytes | None, lookup_seconds: float
    ) -> None:
        self.principal = principal
        self.chain = chain
        self.inode = chain[-1]
        self.inline = inline
        self.lookup_seconds = lookup_seconds
        self.is_opened = False
        self.disk_seconds: float | None = None


class CachedReads:
    """
    The reads of one process.

    :param store: the metadata store of ``context``.
    :param read_blob: returns what the page cache has of a blob on this node's disk, as it is stored. It is
        ``None`` on a node without a disk.
    """

    def __init__(
        self, context: FileContext, store: ImmediateReads, read_blob: Callable[[str], bytes | None] | None
    ) -> None:
        self.store = store
        self._context = context
        self._read_blob = read_blob
        self._here = LocalPlacement(context.settings.instance_id)

    def find(self, principals: Sequence[Principal], paths: Sequence[str]) -> list[CachedFile | None]:
        """Return the file at each path, if the principal at the same position may read it."""
        started = time.monotonic()
        chains = self.store.chains_now(paths) or {}
        seconds = (time.monotonic() - started) / len(paths)
        files: list[CachedFile | None] = []
        for principal, path in zip(principals, paths, strict=True):
            chain, inline = chains.get(path, ((), None))
            is_file = bool(chain) and chain[-1].blob is not None
            if is_file and Access.along(principal, chain).level_at(path):
                files.append(CachedFile(principal, chain, inline, seconds))
            else:
                files.append(None)
        return files

    def open(self, file: CachedFile) -> OpenFile | None:
        """
        Return a file with its verified content.

        :raises callfs.errors.KeyUnavailable: the content is encrypted, and its key is not confirmed.
        """
        inode, blob = file.inode, file.inode.blob
        if blob is None or damaged_ids(inode):
            return None
        if file.inline is not None:
            content = intact_inline(self._context, file.inline, blob, crc_of(inode))
        else:
            content = self._intact_copy(file, blob, crc_of(inode))
        if content is None:
            return None
        file.is_opened = True
        return OpenFile(inode, ContentReader(content))

    def _intact_copy(self, file: CachedFile, blob: BlobRef, crc: str | None) -> bytes | None:
        context, read_cache = self._context, self._context.read_cache
        for copy in blob.copies() if blob.size <= CHUNK_BYTES else ():
            if copy.placement == self._here and self._read_blob is not None:
                started = time.monotonic()
                stored = self._read_blob(copy.id)
                file.disk_seconds = time.monotonic() - started
            elif read_cache is not None and isinstance(copy.placement, S3Placement):
                stored, file.disk_seconds = read_cache.stored.read_now(copy.id), None
            else:
                continue
            content = from_stored(context.keys, copy.id, stored)
            if content is not None and is_intact_content(context, content, copy, crc):
                return content
        return None

    def count(self, file: CachedFile) -> None:
        """Add a read that has succeeded to the metrics, under the names of the ordinary operations."""
        metrics = self._context.metrics
        if relies_on_grants(file.principal):
            metrics.metadata_query("get_likely_chain", file.lookup_seconds)
        else:
            metrics.metadata_query("get_with_content" if file.is_opened else "get", file.lookup_seconds)
        if file.disk_seconds is not None:
            metrics.backend_operation(LOCAL_BACKEND, "open", file.disk_seconds)
        if file.is_opened:
            metrics.file_operation("read", backend_type(file.inode))
