"""The writes of a multipart upload: that of a part, and that of the joined parts."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import asdict, replace

from callfs import paths
from callfs.backends.interfaces import BlobDamaged, Part
from callfs.crc_digests import is_crc_digest
from callfs.errors import BadRequest, ContentLost, PeerUnavailable, QuotaExceeded, ResourceLocked
from callfs.fs.context import FileContext
from callfs.fs.leftovers import with_room
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.quotas import Guard, check_part, check_size
from callfs.fs.read import open_with_retry
from callfs.fs.types import OpenFile
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Admission, Publisher
from callfs.fs.write.spec import Source, WriteSpec
from callfs.ids import slot_for
from callfs.metadata.buckets.multipart import (
    CompleteUpload,
    PutPart,
    UploadState,
    find_upload,
    is_resumable,
    part_number,
    state_of,
)
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.commands import Written
from callfs.metadata.decisions.buckets.multipart import check_total
from callfs.metadata.history.items import ITEM_DEPTH
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.quotas import NEW_DIRECTORY, quotas_along
from callfs.metadata.system_attributes import CHECKSUM
from callfs.model import BlobRef, Inode
from callfs.runtime.written_file import PART_PREFIX
from callfs.storage.content.disk_joining import disks_with_all, join_on_disks
from callfs.storage.content.joining import join_in_bucket, may_join
from callfs.storage.content.new_content import Affinity, preferred_nodes
from callfs.storage.content.read import require_blob
from callfs.storage.context import microseconds


@dataclass(frozen=True)
class MultipartUpload:
    """
    An unfinished upload, as it was when it was looked up.

    :param path: the path of its object.
    :param item: the directory of its parts.
    """

    path: str
    item: Inode

    @property
    def id(self) -> str:
        """The upload ID."""
        return paths.name(self.item.path)

    @property
    def state(self) -> UploadState:
        """The options and progress."""
        return state_of(self.item)

    def affinity(self, chain: Sequence[Inode]) -> Affinity | None:
        """Return what keeps the content of an S3 upload together, given the inodes along its object's path."""
        if (node := self.state.node) is None or is_resumable(self.item):
            return None
        return Affinity(self.path, preferred_nodes(chain[-1] if chain[-1].path == self.path else None, node))


class PartPublisher(Publisher):
    """The publisher of a part, which its upload admits instead of the permissions of its hidden path."""

    needs_sha256 = False  # the file gets its own
    upload: MultipartUpload
    max_total: int
    expiry_seconds: float
    _limited: Sequence[Inode] = ()
    """The directories above the object that have a quota. The last one may not exist yet."""

    async def admit(self) -> Admission:
        self.check_options()
        admission = await self.admit_size(self.size or 0)
        if not state_of(admission.chain[-1]).parts.files:
            await self._check_object()
        return admission

    async def _check_object(self) -> None:
        """Refuse the first part of an upload that could not be completed, such as one file too many."""
        try:
            await Publisher(self.context, self.principal, self.upload.path, WriteSpec()).admit()
        except ResourceLocked:
            return  # the lock may end before the upload does
        except QuotaExceeded:
            # A concurrent part may have been stored meanwhile, and then the upload was counted twice.
            item = await self.context.metadata.get(self.upload.item.path)
            if item is None or not state_of(item).parts.files:
                raise

    def find_item(self, hidden: Sequence[Inode], chain: Sequence[Inode], /) -> Inode:
        """Return the upload's directory, given the inodes along the paths of the part and of the object."""
        return find_upload(hidden, self.upload.id, chain, self.upload.path)

    def label_path(self) -> str:
        return PART_PREFIX + self.upload.path

    def final_path(self) -> str:
        return self.upload.path

    def guard(self, size: int, /) -> Guard | None:
        # Other parts may have been stored while this one arrived.
        paths_by_account = {each.id: each.path for each in self._limited}
        new_directory = paths_by_account.pop(NEW_DIRECTORY, None)
        return (
            Guard(paths_by_account.keys(), partial(self.admit_size, size), new_directory) if self._limited else None
        )

    async def admit_size(self, size: int) -> Admission:
        """Check that the upload exists, and that a part of this size fits within its limit and the quotas."""
        admit = partial(self._admit_size, size)
        return await with_room(self.context, admit, self.principal, self.upload.id)

    async def _admit_size(self, size: int) -> Admission:
        context, upload = self.context, self.upload
        hidden = await context.metadata.get_chain(self.path)
        chain = await context.metadata.get_chain(upload.path)
        item = self.find_item(hidden, chain)
        total = state_of(item).parts.bytes + size - hidden[-1].size
        check_total(total, self.max_total)
        # The parts are charged to their user. They must also fit into the object's directory.
        await check_part(context, self.principal, upload.path, size, hidden[-1].size, is_resumable(item))
        self.affinity = self._affinity(chain, size)
        self._limited = [part[-1] for part, _ in quotas_along(chain, upload.path)]
        existing = chain[-1] if chain[-1].path == upload.path else None
        reserved = await UnfinishedMultipart(context).reserved(upload.path, chain, upload.id)
        try:
            await check_size(
                context, replace(self.principal, quota=None), upload.path, chain, existing, total, reserved
            )
        except QuotaExceeded as error:
            if any(each.files for each in reserved.values()):
                error.message += "; unfinished uploads count too, see 'callfs upload list'"
            raise
        return Admission(hidden[: ITEM_DEPTH + 1], None)

    def _affinity(self, chain: Sequence[Inode], size: int) -> Affinity | None:
        affinity, number = self.upload.affinity(chain), int(paths.name(self.path))
        if affinity is None or number * size > self.max_total:  # no shared file is longer than an object
            return affinity
        return replace(affinity, slot=slot_for(self.upload.id, number - 1, size))

    def command(self, **fields: Any) -> PutPart:
        return PutPart(
            **asdict(super().command(**fields)),
            object_path=self.upload.path,
            max_total=self.max_total,
            expires_at=self.context.now() + microseconds(self.expiry_seconds),
        )


class Completion(Publisher):
    """The publisher of the joined parts, which also removes the upload."""

    upload: MultipartUpload

    async def admit(self) -> Admission:
        admission = await super().admit()
        self.affinity = self.upload.affinity(admission.chain)
        return admission

    def check_quotas(self, chain: Sequence[Inode], existing: Inode | None, size: int) -> Awaitable[int | None]:
        # The parts are already charged to the user, so the user's total does not grow.
        return check_size(self.context, replace(self.principal, quota=None), self.path, chain, existing, size)

    def command(self, **fields: Any) -> CompleteUpload:
        return CompleteUpload(**asdict(super().command(**fields)), upload_id=self.upload.id)


async def publish_joined(completion: Completion, parts: Sequence[Inode]) -> Written:
    """
    Write the content of parts as one file. The bucket or the disks join them if they can.

    The specification must have the size.

    :raises callfs.errors.BadRequest: a part has been replaced or lost.
    :raises callfs.errors.PeerUnavailable: a part is on a node that is unavailable.
    """
    context, blobs = completion.context, [require_blob(part) for part in parts]
    if may_join(context, blobs):
        await _same_part(context, parts[0])  # the blobs outlive an upload that another request has completed
        if (written := await Write(completion).adopt(partial(join_in_bucket, context, blobs))) is not None:
            return written
    if not is_resumable(completion.upload.item) and (holders := disks_with_all(parts)):
        await _same_part(context, parts[0])
        if (written := await Write(completion).adopt(partial(_join_on_disks, context, parts, holders))) is not None:
            return written
    write, size = Write(completion), sum(part.size for part in parts)
    async with aclosing(read_parts(context, parts, partial(write.chunks_of, is_whole=len(parts) == 1))) as body:
        return await write.store(Source(body, size, size))


async def _join_on_disks(
    context: FileContext, parts: Sequence[Inode], holders: dict[str, list[Part]], locations: Collection[str]
) -> BlobRef | None:
    if not (chosen := {node: holders[node] for node in locations if node in holders}):
        return None
    count = len(next(iter(chosen.values())))
    tail = b"".join([chunk async for chunk in read_parts(context, parts[count:])])
    return await join_on_disks(context, chosen, tail)


async def read_parts(
    context: FileContext,
    parts: Sequence[Inode],
    chunks_of: Callable[[OpenFile], AsyncIterator[bytes]] = OpenFile.chunks,
) -> AsyncGenerator[bytes]:
    """Yield the content of parts. Raises the errors of :func:`publish_joined`."""
    for part in parts:
        try:
            opened = await open_with_retry(context, partial(_same_part, context, part))
            with closing(opened.reader):
                async for chunk in chunks_of(opened):
                    yield chunk
        except ContentLost, BlobDamaged:
            raise _invalid_part(part, "is lost; upload it again") from None
        except PeerUnavailable:
            raise PeerUnavailable(f"part {part_number(part)} is temporarily unavailable") from None


async def _same_part(context: FileContext, part: Inode) -> StoredFile:
    """Look up a part again, because it may have been relocated or sent again."""
    found = await context.metadata.get_with_content(part.path)
    if found is None or not _has_same_content(found.inode, part):
        raise _invalid_part(part, "was replaced or removed while the upload was being completed")
    return found


def _has_same_content(part: Inode, other: Inode) -> bool:
    digests = {require_blob(part).sha256, require_blob(other).sha256}
    if len(digests) == 1:
        return True
    # Each upload of a part has another CRC digest, so a repetition is recognized by what its client has listed.
    return any(map(is_crc_digest, digests)) and _as_listed(part) == _as_listed(other)


def _as_listed(part: Inode) -> tuple[int, str, str | None]:
    return part.size, etag_of(part), (part.headers or {}).get(CHECKSUM)


def _invalid_part(part: Inode, problem: str) -> BadRequest:
    return BadRequest(f"part {part_number(part)} {problem}", s3_code="InvalidPart")
