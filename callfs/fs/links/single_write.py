"""
Stores the file of a repeatable upload once, whichever processes receive its last request and the repetitions.

One process at a time holds the claim to store the file. Before each command, it records the ID that the file will
have. After a crash or a lost response, the existence of that inode therefore shows whether the command was applied.

Until the link expires, a repetition gets the result on any node, or 404 once the file is changed or deleted. A file
that was only moved has still arrived. Its result keeps the first path, so the visitor learns nothing of the move.
"""

import hashlib
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, Conflict, FileAlreadyExists, LinkNotFound
from callfs.fs.context import FileContext
from callfs.fs.types import FoundLink
from callfs.fs.uploads.claims import claimed
from callfs.fs.uploads.errors import not_yet_published, upload_not_found
from callfs.fs.write.free_name import FreeNamePublisher
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher, Recheck, StoredContent
from callfs.fs.write.spec import Source, WriteSpec
from callfs.ids import new_content_id
from callfs.metadata.buckets.multipart import LINK_RESULTS, LinkResult
from callfs.metadata.commands import CreateFile, PutFile, SettleClaim, WriteRecords, Written
from callfs.metadata.file_digests import known_sha256
from callfs.metadata.records import DropRecords, SetRecord

_MAX_UNRESOLVED = 16
"""The number of earlier attempts that a record keeps."""


class SingleWrite:
    """
    One request's view of the write that ends a repeatable upload.

    :param upload: the ID that the visitor has for the upload.
    """

    def __init__(self, context: FileContext, found: FoundLink, upload: str) -> None:
        self._context = context
        self._found = found
        self._name = hashlib.sha256(found.link.token_hash + upload.encode(errors="surrogatepass")).hexdigest()
        self._attempt: LinkResult | None = None
        self._claim_id: str | None = None

    def claimed(self) -> AbstractAsyncContextManager[None]:
        """Hold the claim to store the file. See :func:`callfs.fs.uploads.claims.claimed`."""
        return claimed(self._context, self._name)

    async def result(self) -> LinkResult | None:
        """
        Return the file, if any process has stored it, and count the link's use unless that process has.

        :raises callfs.errors.FileNotFound: the file has since been changed or deleted.
        """
        result = await self._stored()
        if result is not None and result.claim_id is not None:
            command = SettleClaim(
                at=self._context.credential_time(),
                token_hash=self._found.link.token_hash,
                claim_id=result.claim_id,
                used=True,
            )
            with suppress(LinkNotFound):
                await self._context.metadata.apply(command)
        if result is not None:
            file = await self._context.metadata.get_by_id(result.inode_id)
            if (
                file is None
                or not paths.is_reachable(file.path)
                or result.content_id not in (None, file.content_id)
            ):
                raise upload_not_found()
        return result

    async def has_result(self) -> bool:
        """Return whether any process has stored the file, even if it has changed since."""
        return await self._stored() is not None

    async def has_stored(self, size: int, sha256: bytes) -> bool:
        """Return whether the stored file has this content."""
        result = await self._stored()
        file = None if result is None else await self._context.metadata.get_by_id(result.inode_id)
        if file is None or file.size != size:
            return False
        return size == 0 or known_sha256(file) == sha256

    async def write(
        self,
        path: str,
        spec: WriteSpec,
        source: Source,
        recheck: Recheck,
        under_free_name: bool,
        claim_id: str | None,
    ) -> Written:
        """
        Create the file as the link's creator. The caller holds the claim, and has found no result.

        :param claim_id: the caller's claim on one of the link's uses, if they are limited.
        :raises callfs.errors.ResourceLocked: another process has stored the file after all, or is about to.
        """
        kind = _RecordedUnderFreeName if under_free_name else _Recorded
        publisher = kind(self._context, self._found.creator, path, spec, recheck)
        publisher.single_write = self
        self._claim_id = claim_id
        try:
            written = await Write(publisher).store(source)
        except FileAlreadyExists:
            if await self._stored() is not None:  # an earlier attempt has taken the name
                raise not_yet_published() from None
            raise
        assert self._attempt is not None
        with suppress(CallFSError):  # the inode is proof enough, unless it is destroyed at once
            await self._apply(*LINK_RESULTS.put(self._name, replace(self._attempt, is_confirmed=True)))
        return written

    async def record_attempt(self, path: str, size: int, content_id: str, refused_id: str | None) -> str:
        """
        Record that a command is about to create the file at a path, and return the inode ID for it.

        :param refused_id: the inode ID of an attempt that is known to have failed.
        """
        context = self._context
        earlier = await LINK_RESULTS.read(context.metadata, self._name)
        attempts = [] if earlier is None else _attempts_in(earlier.value)
        # A claim can be lost, and a command with an unknown outcome can take effect late.
        if await self._successful(attempts) is not None:
            raise not_yet_published()
        in_link = "/" + path.removeprefix(paths.subtree_start(self._found.inode.path))
        unresolved = tuple(each for each in attempts if each.inode_id != refused_id)[-_MAX_UNRESOLVED:]
        attempt = self._attempt = LinkResult(
            context.now(),
            context.new_inode_id(),
            in_link,
            size,
            claim_id=self._claim_id,
            unresolved=unresolved,
            content_id=content_id,
            expires_at=self._found.link.expires_at,
        )
        try:
            await self._apply(
                LINK_RESULTS.create(self._name, attempt) if earlier is None else earlier.replace(attempt)
            )
        except Conflict:
            raise not_yet_published() from None
        return attempt.inode_id

    async def _stored(self) -> LinkResult | None:
        record = await LINK_RESULTS.read(self._context.metadata, self._name)
        return None if record is None else await self._successful(_attempts_in(record.value))

    async def _successful(self, attempts: list[LinkResult]) -> LinkResult | None:
        for attempt in reversed(attempts):
            if attempt.is_confirmed or await self._context.metadata.get_by_id(attempt.inode_id) is not None:
                return attempt
        return None

    async def _apply(self, *writes: SetRecord | DropRecords) -> None:
        command = WriteRecords(at=self._context.now(), lock=LINK_RESULTS.prefix + self._name, writes=writes)
        await self._context.metadata.apply(command)


def _attempts_in(record: LinkResult) -> list[LinkResult]:
    return [*record.unresolved, replace(record, unresolved=())]


class _Recorded(Publisher):
    """A publisher that records each command before it applies it."""

    single_write: SingleWrite
    _inode_id: str
    _refused_id: str | None = None

    async def apply(self, content: StoredContent) -> Written:
        content_id = new_content_id(self.context.token_bytes)
        self.spec = replace(self.spec, content_id=content_id)
        self._inode_id = await self.single_write.record_attempt(
            self.path, content.blob.size, content_id, self._refused_id
        )
        try:
            return await super().apply(content)
        except FileAlreadyExists:
            self._refused_id = self._inode_id
            raise

    def command(self, **fields: Any) -> CreateFile | PutFile:
        return super().command(**fields | {"inode_id": self._inode_id})


class _RecordedUnderFreeName(FreeNamePublisher, _Recorded):
    """A publisher that records the command for each name that it tries."""
