"""
Management of a node's unfinished uploads, from creation to publication.

Clients treat an offset equal to the length as success, so that offset is reported only once the file exists. The
request that delivers the last byte therefore also applies the publishing command. If the command's outcome is
unknown, the next request for the upload's offset resolves it. An upload that is rejected at that point is deleted.

A small upload that arrives in one request is published from memory, because its client is told of no offset before
the file exists. Its bytes reach the upload's own storage only if that request or the publication is interrupted.
If that request also creates the upload, nobody can resume it, so it is *transient*: only its result is stored.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs import paths
from callfs.backends.interfaces import IPartialUpload, IPartialUploadStore
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    Conflict,
    ContentLost,
    FileNotFound,
    InsufficientStorage,
    InternalError,
    KeyUnavailable,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
    RateLimited,
    ResourceLocked,
    RetryableError,
)
from callfs.fs.context import FileContext
from callfs.fs.leftovers import Claim, Endings, admit_making_room, in_the_way, make_room, refusing_directory
from callfs.fs.upload_index import UploadIndex, quota_scope
from callfs.fs.upload_limits import UploadCounts, Uploader
from callfs.fs.uploads.erased import check_not_erased
from callfs.fs.uploads.errors import (
    TRANSIENT_ERRORS,
    after_storing,
    length_exceeded,
    not_yet_published,
    to_precondition_failed,
    upload_not_found,
)
from callfs.fs.uploads.intake import Source, append_body, append_durably, collect_body
from callfs.fs.uploads.plan import Part, Progress, StoredFile, UploadPlan, with_length
from callfs.fs.uploads.publish import (
    account_of,
    admit_upload,
    check_still_stored,
    poll_publication,
    publish_staged,
    to_local_blob,
)
from callfs.fs.uploads.reservations import LocalSummary, Reservation, reservation_lock
from callfs.fs.uploads.superseded import superseded_ids
from callfs.fs.uploads.takeover_lock import TakeoverLock
from callfs.fs.write.spec import ExpectedDigest
from callfs.ids import with_key_number
from callfs.metadata.buckets.multipart import RESULT_RETENTION_SECONDS, offset_mismatch
from callfs.metadata.commands import Written
from callfs.model import LocalPlacement, Principal
from callfs.runtime import requesters
from callfs.runtime.deferreds import Signal, returns_deferred
from callfs.runtime.periodic_job import PeriodicJob
from callfs.runtime.requesters import Requester, current_client, outliving
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.storage.content.copy_blob import iter_chunks
from callfs.storage.context import microseconds
from callfs.telemetry.waits import Cause, waiting_for

MAX_OPEN_UPLOADS = 1000
"""Maximum number of unfinished uploads per user and node."""

IDLE_SECONDS = 30.0
_MIN_PROGRESS_BYTES = 1024 * 1024
"""An upload that grows by less in :data:`IDLE_SECONDS` gives up its reserved space."""

_EXPIRY_INTERVAL_SECONDS = 900.0

_TERMINATION_TIMEOUT_SECONDS = 30.0
_MAX_COLLECTED = 32
"""The number of uploads that are published from memory at once. Their publication outlasts their clients."""
"""How long a termination waits for the last sync of a request. A client that gives an upload up asks only once."""

_log = Logger()


class _Upload:
    """
    One unfinished upload.

    :ivar collected: the whole content, while it is being published from memory.
    :ivar may_be_published: whether a publication from memory may have succeeded without leaving a result.
    """

    def __init__(self, content: IPartialUpload, plan: UploadPlan, lock: TakeoverLock) -> None:
        self.content = content
        self.plan = plan
        self.lock = lock
        self.is_publishing = False
        self.published = Signal()
        self.stored: StoredFile | None = None
        self.error: CallFSError | None = None
        self.idle_timer: IDelayedCall | None = None
        self.claimed_size = 0
        self.collected: bytes | None = None
        self.may_be_published = False
        self.is_transient = False

    def claim(self, size: int) -> None:
        """Set the size that the body in progress may give an upload of unknown length."""
        self.claimed_size = size

    @property
    def summary(self) -> LocalSummary:
        """Its present entry for the index."""
        plan = self.plan
        claimed_bytes = plan.claimed_bytes(max(self.content.size, self.claimed_size))
        uploader = Uploader(plan.user, plan.sub)
        return LocalSummary(self.content.id, uploader, plan.target, plan.last_key_id, plan.is_part, claimed_bytes)

    @property
    def is_complete(self) -> bool:
        """Whether all bytes have been received."""
        return not self.plan.deferred and self.received_bytes >= self.plan.length

    @property
    def received_bytes(self) -> int:
        """The offset at which the next request must continue."""
        return self.content.size if self.collected is None and self.stored is None else self.plan.length

    async def change_plan(self, plan: UploadPlan) -> None:
        """Replace the plan durably, unless the upload is transient."""
        if not self.is_transient:
            await self.content.set_note(msgspec.json.encode(plan))
        self.plan = plan


class UnfinishedUploads:
    """
    The resumable uploads of a node. Only its creator can use an upload; administrators can list and delete it.

    :param contents: the storage for uploads on this node's disk, or ``None`` if the node has no disk.
    :param expiry_seconds: ``server.upload_expiry``, the idle time after which an upload expires.
    """

    def __init__(self, context: FileContext, contents: IPartialUploadStore | None, expiry_seconds: float) -> None:
        self.context = context
        self._contents = contents
        self._expiry_seconds = expiry_seconds
        self._expiry = microseconds(expiry_seconds)
        self._open: dict[str, _Upload] = {}
        self._index = UploadIndex[LocalSummary]()
        self._collected_count = 0
        self._growing: set[_Upload] = set()  # only these can claim more or less than the index says
        self._unreadable: dict[str, IPartialUpload] = {}
        self._being_created = UploadCounts()
        self._expiry_job = PeriodicJob(
            "uploads",
            self._remove_expired,
            interval_seconds=_EXPIRY_INTERVAL_SECONDS,
            clock=context.clock,
            metrics=context.metrics,
            on_failure=self._on_expiry_failure,
        )

    @returns_deferred
    async def start(self) -> None:
        """Load the unfinished uploads and start the expiry job. Call this before serving requests."""
        if self._contents is None:
            return
        for content in await self._contents.load_unfinished():
            self._unreadable[content.id] = content
            try:
                await self._load(content)
            except CallFSError as error:
                _log.error(
                    "upload {id} can't be read: {reason}",
                    event="upload_unreadable",
                    id=content.id,
                    reason=error.message,
                )
            except msgspec.MsgspecError:
                _log.failure(
                    "the stored state of upload {id} cannot be decoded", event="upload_unreadable", id=content.id
                )
                del self._unreadable[content.id]
                if content.changed_at + self._expiry < self.context.earliest():
                    await content.remove()
        self._expiry_job.start(immediately=True)

    async def _load(self, content: IPartialUpload) -> None:
        """Make an upload from an earlier run usable. Raises the errors of :meth:`IPartialUpload.open`."""
        await content.open()
        if content.id in self._unreadable:  # a concurrent request may have been first
            upload = self._add(content, msgspec.json.decode(content.note, type=UploadPlan))
            upload.may_be_published = upload.plan.fits_memory and not upload.is_complete
            del self._unreadable[content.id]

    def stop(self) -> Deferred[None]:
        """Stop the expiry job and the idle timers."""
        for upload in self._open.values():
            _cancel_idle_timer(upload)
        return self._expiry_job.stop()

    @property
    def has_disk(self) -> bool:
        """Whether this node can store uploads."""
        return self._contents is not None

    @property
    def ids(self) -> list[str]:
        """The IDs of all unfinished uploads on this node."""
        return [*self._open, *self._unreadable]

    def remove_expired_soon(self) -> None:
        """Run the expiry job ahead of its schedule, because a user was removed."""
        self._expiry_job.trigger()

    async def remove_abandoned(self, is_disk_low: Callable[[], Awaitable[bool]]) -> None:
        """Delete the uploads whose credential has ended, for as long as the disk is low."""
        endings = Endings(self.context)
        for upload_id, upload in list(self._open.items()):
            if not await is_disk_low():
                return
            if await endings.is_abandoned(key_id := upload.plan.last_key_id):
                await self._remove_unless_resumed(upload_id, key_id)

    async def remove_matching(self, tag: bytes, matches: Callable[[UploadPlan], bool]) -> None:
        """
        Delete the uploads whose plan matches. No permissions are checked.

        :param tag: the tag of a path that contains all of them.
        :raises callfs.errors.ResourceLocked: one of them is being published.
        :raises callfs.errors.KeyUnavailable: the plan of an upload cannot be decrypted.
        """
        candidates = [self._open[each.id] for each in self._index.with_tag(tag)]
        for upload in [each for each in candidates if matches(each.plan)]:
            await self._terminate(upload)
        for content in list(self._unreadable.values()):
            with suppress(ContentLost, msgspec.MsgspecError):
                await self._load(content)
            if content.id in self._open and matches(self._open[content.id].plan):
                await self._terminate(self._open[content.id])

    def _current_index(self) -> UploadIndex[LocalSummary]:
        """Return the index, after updating the claims that follow the received bytes."""
        for upload in list(self._growing):
            # The last sync of a request can outlast it.
            if upload.lock.is_free and upload.content.size == upload.content.written_bytes:
                self._growing.remove(upload)
            self._reindex(upload)
        return self._index

    def _reindex(self, upload: _Upload) -> None:
        if upload.content.id in self._open:
            self._index.put(upload.summary)

    def _oldest_first(self, found: Iterable[LocalSummary]) -> dict[str, _Upload]:
        ids = sorted((each.id for each in found), key=lambda each: with_key_number(each, 0))
        return {each: self._open[each] for each in ids if each in self._open}

    async def _make_room(self, refusal: QuotaExceeded | RateLimited, principal: Principal) -> bool:
        """Delete a user's abandoned uploads that cause a refusal, and return whether there were any."""
        index, endings = self._index, Endings(self.context)
        if isinstance(refusal, RateLimited):
            suspects = index.of(Uploader.of(principal))
        else:
            suspects = await index.maybe_abandoned(
                refusing_directory(refusal), principal.user, endings.is_abandoned
            )
        claims = {}
        for upload_id, upload in self._oldest_first(suspects).items():
            size = upload.plan.claimed_bytes(upload.content.size)
            claims[upload_id] = Claim(upload_id, upload.plan.path, size, upload.plan.last_key_id)
        for upload_id in (found := await in_the_way(self.context, refusal, claims.values())):
            await self._remove_unless_resumed(upload_id, claims[upload_id].last_key_id)
        return bool(found) or (
            isinstance(refusal, QuotaExceeded) and await make_room(self.context, refusal, principal)
        )

    async def _remove_superseded(self, refusal: QuotaExceeded, principal: Principal, new: UploadPlan) -> bool:
        """Delete the superseded uploads that keep a new one from fitting, and return whether there were any."""
        chain = await self.context.metadata.get_chain(new.path) if new.path else ()
        sharing = self._index.sent_by(principal, quota_scope(principal, chain, new.path))
        idle = {
            upload_id: upload
            for upload_id, upload in self._oldest_first(sharing).items()
            if upload.lock.is_free and not upload.is_publishing
        }
        plans = {upload_id: upload.plan for upload_id, upload in idle.items()}
        superseded = await superseded_ids(self.context, principal, new, plans)
        try:
            await self._reservation(principal, new, superseded).check(0 if new.deferred else new.length)
        except QuotaExceeded:
            return False  # the refusal names only one of the quotas
        claims = [
            Claim(upload_id, plan.path, plan.claimed_bytes(idle[upload_id].content.size), plan.last_key_id)
            for upload_id, plan in plans.items()
        ]
        for upload_id in (found := await in_the_way(self.context, refusal, claims, superseded)):
            if upload_id in self._open and (upload := idle[upload_id]).lock.is_free:
                with suppress(ResourceLocked):  # it is being published
                    await self._terminate(upload)
        return bool(found)

    async def _remove_unless_resumed(self, upload_id: str, key_id: str | None) -> None:
        if (upload := self._open.get(upload_id)) is None or upload.plan.last_key_id != key_id:
            return
        with suppress(ResourceLocked):  # it is being published
            await self._terminate(upload)
            _log.info(
                "an upload of {path} was deleted because the key or session of {user} has ended",
                event="upload_expired",
                path=upload.plan.path,
                user=upload.plan.user,
            )

    def path_for_log(self, upload_id: str, if_complete: bool) -> str | None:
        """
        Return the path of an unfinished upload's file. No permissions are checked.

        :param if_complete: return it only if all data has arrived, in which case :meth:`progress` stores the file.
        """
        upload = self._open.get(upload_id)
        return None if upload is None or (if_complete and not upload.is_complete) else upload.plan.path or None

    async def unfinished(self, principal: Principal, of_everyone: bool = False) -> list[Progress]:
        """
        Return the principal's unfinished uploads, oldest first, without interrupting them.

        :raises callfs.errors.PermissionDenied: ``of_everyone`` is set and the principal is not an administrator.
        """
        if of_everyone and not principal.is_admin:
            raise PermissionDenied("only administrators can list the uploads of all users")
        account = await account_of(self.context, principal)
        found = self._index.within(paths.ROOT) if of_everyone else self._index.sent_by(principal)
        uploads = self._oldest_first(found).values()
        return [self._progress(each) for each in uploads if of_everyone or each.plan.is_open_to(principal, account)]

    async def create(self, principal: Principal, plan: UploadPlan, data: bytes | None = None) -> Progress:
        """
        Create an upload, provided that it could be published in the current state.

        :param data: the whole content of the upload, if :meth:`may_collect` allows that. It is then published.
        :raises callfs.errors.PreconditionFailed: a conflict or a lock prevents the file from being written.
        :raises callfs.errors.RateLimited: the user has too many unfinished uploads.
        :raises callfs.errors.InsufficientStorage: there is not enough free space for the upload.
        :raises callfs.errors.QuotaExceeded: the upload and the user's other ones do not fit within a quota.
        :raises callfs.errors.CallFSError: as for :meth:`callfs.fs.session.Session.write`.
        """
        if self._contents is None:
            raise FileNotFound("a node without a disk cannot stage this upload; PUT the whole file")
        plan = await admit_upload(self.context, principal, plan)

        async def remove(refusal: QuotaExceeded | RateLimited) -> bool:
            if await self._make_room(refusal, principal):
                return True
            return isinstance(refusal, QuotaExceeded) and await self._remove_superseded(refusal, principal, plan)

        create = partial(self._create_within_limits, principal, plan, data)
        # The parts of a concatenation may be from an earlier credential.
        created = await (create() if plan.is_final else admit_making_room(create, remove))
        if data is not None:
            with after_storing():
                return await self._publish_and_wait(principal, created)
        return (
            self._progress(created)
            if plan.length or plan.is_part
            else await self._publish_and_wait(principal, created)
        )

    async def _create_within_limits(self, principal: Principal, plan: UploadPlan, data: bytes | None) -> _Upload:
        # Register the upload even if the client disconnects, or its reserved space would never be released.
        creation = self._reserve_and_create(principal, plan, data, requesters.current())
        return await self.context.background.run(creation)

    async def _reserve_and_create(
        self, principal: Principal, plan: UploadPlan, data: bytes | None, requester: Requester | None
    ) -> _Upload:
        context, uploader = self.context, Uploader.of(principal)
        async with reservation_lock(context, principal, plan.path, requester):
            await self._reservation(principal, plan).check(0 if plan.deferred else plan.length)
            upload_id = await context.new_blob_id(LocalPlacement(context.settings.instance_id))
            with self._being_created.including(uploader) as starting:
                if starting + self._index.count(uploader) > (limit := uploader.limit(MAX_OPEN_UPLOADS)):
                    raise RateLimited(
                        f"you have {limit} unfinished uploads on this node; finish or delete some first", 60
                    )
                return await self._create(upload_id, plan, data)

    def may_collect(self, plan: UploadPlan) -> bool:
        """Return whether a request that brings the whole content of an upload may keep it in memory."""
        return plan.fits_memory and self._collected_count < _MAX_COLLECTED

    async def peek(self, principal: Principal, upload_id: str) -> Progress:
        """Return the state of an upload or its result, without interrupting or publishing it."""
        upload = await self._find(principal, upload_id)
        return await self._finished_progress(principal, upload_id) if upload is None else self._progress(upload)

    async def progress(self, principal: Principal, upload_id: str) -> Progress:
        """
        Return an upload's progress. Any request that is appending to it is cancelled, and its data is kept.

        :raises callfs.errors.FileNotFound: the upload does not exist.
        :raises callfs.errors.ResourceLocked: the progress cannot be determined at the moment.
        """
        upload = await self._find(principal, upload_id)
        if upload is None:
            return await self._finished_progress(principal, upload_id)
        with suppress(RetryableError):  # the publication checks this again
            await check_not_erased(self.context, upload.plan)

        async def query() -> Progress:
            await self._catch_up(upload)
            if not upload.is_complete or upload.plan.is_part:
                return self._progress(upload)
            return await poll_publication(self.context, self._publish_and_wait(principal, upload))

        return await upload.lock.run(query)

    async def _catch_up(self, upload: _Upload) -> int:
        """Sync, claim and start to hash what earlier requests have written, and return the upload's offset."""
        if upload.may_be_published:
            with suppress(RetryableError):  # the client then sends the content again, and the publication decides
                await self.context.background.run(self._recover_result(upload))
        await upload.content.checkpoint()
        self._reindex(upload)  # the last write of a cancelled request can outlast it
        upload.content.start_hashing()
        return upload.received_bytes

    async def _recover_result(self, upload: _Upload) -> None:
        """
        Finish an upload whose content was published from memory, if it was.

        :raises callfs.errors.FileNotFound: another writer has changed the path since the attempt.
        """
        plan = upload.plan
        existing = await self.context.metadata.get(plan.path)
        if existing is not None and existing.content_id == plan.content_id:
            await self._store_result(upload, Written(existing, True))
        elif plan.found is not None and await self._was_replaced(upload):
            await self._delete(upload)
            raise upload_not_found()
        upload.may_be_published = False

    async def receive(
        self,
        principal: Principal,
        upload_id: str,
        offset: int,
        body: Source,
        checksum: ExpectedDigest | None = None,
        length: int | None = None,
        is_relayed: bool = False,
    ) -> Progress:
        """
        Append to an upload, taking it over from any earlier request.

        :param offset: the upload's offset according to the client.
        :param checksum: the digest of the body. If given, the body is appended in full or not at all.
        :param length: the total length of the upload, if the client had deferred it.
        :param is_relayed: whether another node sends the body, which therefore must not wait for memory.
        :raises callfs.errors.BadRequest: the upload has a different length.
        :raises callfs.errors.Conflict: the upload is at a different offset.
        :raises callfs.errors.ChecksumMismatch: the body does not match the checksum.
        :raises callfs.errors.PayloadTooLarge: the body is longer than the rest of the upload.
        :raises callfs.errors.CallFSError: the completed file was rejected.
        """
        upload = await self._find(principal, upload_id)
        if upload is None:
            finished = await self._finished_progress(principal, upload_id)
            if offset != finished.offset:
                raise offset_mismatch(finished.offset)
            return finished

        async def add() -> Progress:
            if upload.stored is None and upload_id not in self._open:  # it was terminated while this waited
                raise upload_not_found()
            stored_bytes = await self._catch_up(upload)
            if offset != stored_bytes:
                raise offset_mismatch(stored_bytes)
            if length is not None and (plan := with_length(upload.plan, length, stored_bytes)) != upload.plan:
                async with reservation_lock(self.context, principal, plan.path):
                    await self._reservation(principal, upload.plan, [upload_id]).check(length)
                    await upload.change_plan(plan)
                    self._reindex(upload)
            if principal.key_id != upload.plan.last_key_id:
                await upload.change_plan(msgspec.structs.replace(upload.plan, continued_by=principal.key_id or ""))
                self._reindex(upload)
            remaining = upload.plan.length - stored_bytes
            if body.declared_length is not None and body.declared_length > remaining:
                raise length_exceeded(remaining)
            size = remaining if body.declared_length is None else body.declared_length
            may_wait = not is_relayed and size > SMALL_BYTES
            with await self.context.memory.reserve(current_client(principal), "upload", may_wait=may_wait):
                if upload.plan.deferred or upload.plan.is_through_link:
                    self._growing.add(upload)
                    reservation = self._reservation(principal, upload.plan, [upload_id])
                    with waiting_for(Cause.STORAGE):
                        await reservation.append(upload.content, body, checksum, upload.claim)
                elif self.may_collect(upload.plan) and body.declared_length == remaining == upload.plan.length:
                    upload.collected = await collect_body(upload.content, remaining, body, checksum)
                else:
                    with waiting_for(Cause.STORAGE):
                        await append_body(upload.content, remaining, body, checksum)
            if not upload.is_complete or upload.plan.is_part:
                return self._progress(upload)
            with after_storing():
                return await self._publish_and_wait(principal, upload)

        return await upload.lock.run(add, preemptible=True)

    async def remove(self, principal: Principal, upload_id: str) -> None:
        """
        Terminate an upload and delete its data. A file that was already published from it is kept.

        :raises callfs.errors.FileNotFound: the upload does not exist.
        :raises callfs.errors.ResourceLocked: the upload is being published.
        """
        if principal.is_admin and upload_id in self._unreadable:
            await self._unreadable.pop(upload_id).remove()
            return
        upload = self._open.get(upload_id) if principal.is_admin else await self._find(principal, upload_id)
        if upload is None:
            await self._finished_progress(principal, upload_id)
            return
        await self._terminate(upload)

    async def _find(self, principal: Principal, upload_id: str) -> _Upload | None:
        """Return an unfinished upload. One that the principal may not use is reported as not found."""
        account = await account_of(self.context, principal)
        if upload_id in self._unreadable:
            try:
                await self._load(self._unreadable[upload_id])
            except ContentLost as error:
                raise FileNotFound(error.message) from None  # clients start a new upload only after this status
        upload = self._open.get(upload_id)
        if upload is not None and not upload.plan.is_open_to(principal, account):
            raise upload_not_found()
        return upload

    def _reservation(
        self, principal: Principal, plan: UploadPlan, ignored_ids: Collection[str] = ()
    ) -> Reservation:
        return Reservation(self.context, principal, plan, self._current_index, ignored_ids)

    async def _terminate(self, upload: _Upload) -> None:
        async def end() -> None:
            if upload.is_publishing:
                raise not_yet_published()
            await self._delete(upload)

        await self.context.background.run(upload.lock.run(end, timeout_seconds=_TERMINATION_TIMEOUT_SECONDS))

    # Concatenation of parts from any nodes. Only this copies data between uploads.

    async def concatenate(self, principal: Principal, plan: UploadPlan, parts: Sequence[Part]) -> Progress:
        """
        Concatenate parts into a file, then delete them. This runs to completion even if the client disconnects.

        :param plan: the plan of the file, whose length is the total length of the parts.
        :raises callfs.errors.PeerUnavailable: a part is temporarily unreadable. All parts are kept.
        :raises callfs.errors.CallFSError: the file was rejected for another reason.
        """
        return await self.context.background.run(outliving(self._concatenate(principal, plan, parts)))

    async def _concatenate(self, principal: Principal, plan: UploadPlan, parts: Sequence[Part]) -> Progress:
        progress = await self.create(principal, plan)
        if plan.length:
            try:
                upload = self._open[progress.id]
                for part in parts:
                    async for chunk in self.read_part(principal, part):
                        await upload.content.write(chunk)
                await upload.content.checkpoint()
                progress = await self._publish_and_wait(principal, upload)
            except Exception:
                # The client does not know this upload and still has its parts. A rejected upload is already gone.
                with suppress(CallFSError):
                    await self.remove(principal, progress.id)
                raise
        for part in parts:
            with suppress(CallFSError):
                await self._remove_part(principal, part)
        return progress

    async def read_part(self, principal: Principal, part: Part) -> AsyncGenerator[bytes]:
        """Yield the content of a finished part."""
        if not part.blob_id:
            async for chunk in iter_chunks(await self._part(principal, part.id)):
                yield chunk
            return
        reader = await (await self.context.peers.blobs(part.instance_id)).open(part.blob_id)
        try:
            async for chunk in iter_chunks(reader):
                yield chunk
        finally:
            reader.close()

    async def _remove_part(self, principal: Principal, part: Part) -> None:
        """Remove a part. For a part on another node, the blob is deleted now and the upload is left to expire."""
        if part.blob_id:
            await (await self.context.peers.blobs(part.instance_id)).delete(part.blob_id)
        else:
            await self.remove(principal, part.id)

    async def _part(self, principal: Principal, upload_id: str) -> IPartialUpload:
        """
        Return the content of a finished part.

        :raises callfs.errors.BadRequest: the part does not exist or is unfinished.
        """
        upload = None
        with suppress(FileNotFound):
            upload = await self._find(principal, upload_id)
        if upload is None or not upload.plan.is_part:
            raise BadRequest("the part does not exist or has expired")
        if not upload.is_complete:
            raise BadRequest(f"a part isn't finished: it is at byte {upload.content.size}")
        await check_not_erased(self.context, upload.plan)
        return upload.content

    async def part_as_blob(self, principal: Principal, upload_id: str) -> tuple[str, int]:
        """Turn a finished part into a blob that another node can read, and return the blob's ID and size."""
        content = await self._part(principal, upload_id)
        return await to_local_blob(self.context, content), content.size

    @returns_deferred
    async def _create(self, upload_id: str, plan: UploadPlan, data: bytes | None) -> _Upload:
        assert self._contents is not None
        if data is None:
            length = None if plan.deferred else plan.length
            upload = self._add(await self._contents.create(upload_id, msgspec.json.encode(plan), length), plan)
        else:
            upload = self._add(await self._contents.create_transient(upload_id), plan)
            upload.collected, upload.is_transient = data, True
        self._watch_for_idleness(upload)
        return upload

    def _watch_for_idleness(self, upload: _Upload) -> None:
        upload.idle_timer = self.context.clock.callLater(
            IDLE_SECONDS, self._release_if_idle, upload, upload.content.written_bytes
        )

    def _release_if_idle(self, upload: _Upload, previous_bytes: int) -> None:
        if upload.content.written_bytes - previous_bytes >= _MIN_PROGRESS_BYTES:
            self._watch_for_idleness(upload)
        elif upload.is_transient and not upload.is_publishing:
            self._unregister(upload)  # its request has ended during the creation
        elif not upload.is_complete:
            releasing = upload.content.release_space()
            # The backend logs a disk error.
            self.context.background.shield(releasing.addErrback(lambda failure: failure.trap(CallFSError)))

    def _add(self, content: IPartialUpload, plan: UploadPlan) -> _Upload:
        upload = self._open[content.id] = _Upload(content, plan, TakeoverLock(self.context.clock))
        self._reindex(upload)
        self.context.metrics.unfinished_uploads(len(self._open))
        return upload

    async def _delete(self, upload: _Upload) -> None:
        self._unregister(upload)
        await upload.content.remove()

    def _unregister(self, upload: _Upload) -> None:
        _cancel_idle_timer(upload)
        self._open.pop(upload.content.id, None)
        self._index.discard(upload.content.id)
        self._growing.discard(upload)
        self.context.metrics.unfinished_uploads(len(self._open))

    def _expires_at(self, upload: _Upload) -> int:
        return upload.content.changed_at + microseconds(upload.plan.expiry_seconds(self._expiry_seconds))

    def _progress(self, upload: _Upload) -> Progress:
        content, stored = upload.content, upload.stored
        return Progress(
            id=content.id,
            plan=upload.plan,
            offset=upload.plan.length if stored else content.size,
            expires_at=self._expires_at(upload),
            etag=stored.etag if stored else None,
            readers=stored.readers if stored else None,
        )

    async def _finished_progress(self, principal: Principal, upload_id: str) -> Progress:
        result = None if self._contents is None else await self._contents.result(upload_id)
        if result is None:
            raise upload_not_found()
        stored = msgspec.json.decode(result, type=StoredFile)
        if not stored.plan.is_open_to(principal, await account_of(self.context, principal)):
            raise upload_not_found()
        await check_still_stored(self.context, stored.plan)
        return Progress(
            id=upload_id,
            plan=stored.plan,
            offset=stored.plan.length,
            expires_at=self.context.now(),
            etag=stored.etag,
            readers=stored.readers,
        )

    async def _publish_and_wait(self, principal: Principal, upload: _Upload) -> Progress:
        """Publish a complete upload and wait for the result. Publication continues if the caller is cancelled."""
        if upload.stored is None and not upload.is_publishing:
            upload.is_publishing, upload.error = True, None
            self.context.background.shield(self._publish(principal, upload))
        if upload.is_publishing:
            await upload.published.wait()
        if upload.error is not None:
            raise upload.error
        return self._progress(upload)

    @returns_deferred
    async def _publish(self, principal: Principal, upload: _Upload) -> None:
        """Publish an upload. This never fails, because the result or error is stored on the upload."""
        is_collected = upload.collected is not None
        self._collected_count += is_collected
        try:
            await self._attempt_publication(principal, upload)
            if upload.is_transient:
                self._unregister(upload)
            elif upload.collected is not None and upload.content.id in self._open:
                await self._keep_collected(upload, upload.collected)
                if upload.is_complete and isinstance(upload.error, InsufficientStorage):
                    upload.error = None
                    await self._attempt_publication(principal, upload)  # the upload's own space was reserved
        finally:
            self._collected_count -= is_collected
            upload.is_publishing, upload.collected = False, None
            upload.published.fire()

    async def _attempt_publication(self, principal: Principal, upload: _Upload) -> None:
        try:
            principal = await self.context.users.current(principal)
            await check_not_erased(self.context, upload.plan)
            if await self._was_replaced(upload):
                raise upload_not_found()
            spec = msgspec.structs.replace(upload.plan, size=upload.plan.length)
            content = upload.content if upload.collected is None else upload.collected
            await self._store_result(
                upload, await publish_staged(self.context, principal, spec.path, spec, content)
            )
        except AuthenticationFailed as error:
            upload.error = error  # another key of the user can finish the upload
        except TRANSIENT_ERRORS as error:
            upload.error = error
            if not isinstance(error, OutcomeUnknown | InternalError):
                await self._record_found(upload, None)
        except CallFSError as error:
            upload.error = to_precondition_failed(error) if isinstance(error, Conflict) else error
            await self._delete(upload)
        except Exception:
            _log.failure("the upload of {path} can't be finished", event="upload_failed", path=upload.plan.path)
            upload.error = InternalError("the upload cannot be finished at the moment")

    async def _keep_collected(self, upload: _Upload, data: bytes) -> None:
        """Store the content of an upload that remains after an attempt to publish it from memory."""
        try:
            await append_durably(upload.content, data)
        except CallFSError:
            upload.may_be_published = True
        upload.collected = None

    async def _was_replaced(self, upload: _Upload) -> bool:
        """
        Return whether another writer has changed the path since a publication attempt with an unknown outcome.

        In that case the upload is not published again, because the path's current state is newer.
        """
        plan = upload.plan
        if plan.preconditions.if_none_match is not None:
            return False  # the condition decides
        existing = await self.context.metadata.get(plan.path)
        found = "" if existing is None else existing.etag or ""
        if plan.found is None:
            await self._record_found(upload, found)
            return False
        return found not in (plan.found, f'"{plan.content_id}"')

    async def _record_found(self, upload: _Upload, found: str | None) -> None:
        """Durably record the path's entity tag before an attempt. ``None`` means that no attempt is unresolved."""
        plan = msgspec.structs.replace(upload.plan, found=found)
        try:
            await upload.change_plan(plan)
        except CallFSError:
            # Either nothing was attempted yet or the attempt definitely failed. At worst the next attempt is
            # skipped.
            if found is not None:
                raise
            upload.plan = plan

    async def _store_result(self, upload: _Upload, written: Written) -> None:
        """Replace the upload's data with its result. The file exists even if this fails."""
        plan = upload.plan
        stored = StoredFile(plan=plan, etag=f'"{plan.content_id}"', readers=plan.outcome(written))
        try:
            await upload.content.finish(msgspec.json.encode(stored))
        except CallFSError:
            await upload.content.remove()
        self._unregister(upload)
        upload.stored = stored

    async def _remove_expired(self) -> None:
        assert self._contents is not None
        now = self.context.earliest()
        for upload in list(self._open.values()):
            if await self._is_orphaned(upload.plan):
                with suppress(ResourceLocked):  # the next run tries again
                    await self._terminate(upload)
                    _log.info(
                        "an upload of {path} was deleted because its user {user} no longer exists",
                        event="upload_expired",
                        path=upload.plan.path,
                        user=upload.plan.user,
                    )
            elif self._expires_at(upload) < now and upload.lock.is_free and not upload.is_publishing:
                _log.info("an upload of {path} has expired", event="upload_expired", path=upload.plan.path)
                await self._delete(upload)
        for content in list(self._unreadable.values()):
            if content.changed_at + self._expiry < now:
                # Nothing is deleted while its key is missing. An upload that loads is left to the next run.
                try:
                    await self._load(content)
                except KeyUnavailable:
                    continue
                except CallFSError, msgspec.MsgspecError:
                    self._unreadable.pop(content.id, None)
                    await content.remove()
        await self._contents.purge_results(now - microseconds(RESULT_RETENTION_SECONDS))

    async def _is_orphaned(self, plan: UploadPlan) -> bool:
        """Return whether an upload's user is known to have been removed."""
        if plan.account is None:
            return self.context.users.configured(plan.user) is None
        try:
            return await self.context.users.account_id(plan.user) != plan.account
        except RetryableError:
            return False

    def _on_expiry_failure(self, error: Exception) -> None:
        self.context.metrics.error("uploads", type(error).__name__)
        _log.failure("expired uploads could not be removed", event="uploads_not_cleared")


def _cancel_idle_timer(upload: _Upload) -> None:
    if upload.idle_timer is not None and upload.idle_timer.active():
        upload.idle_timer.cancel()
