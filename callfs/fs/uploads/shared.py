"""
Shared uploads: the resumable uploads that nodes without a disk create, and that any node can continue.

A shared upload is a multipart upload whose state includes its plan; see :mod:`callfs.metadata.buckets.multipart`.
One command publishes the file, removes the upload and records the result, so a completion can always be repeated.
The operations follow those of :class:`callfs.fs.uploads.unfinished.UnfinishedUploads`.
"""

from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import aclosing, closing, suppress
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    S3_CODE,
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    Conflict,
    ContentLost,
    FileNotFound,
    NotFound,
    QuotaExceeded,
)
from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.buckets.parts import Completion, MultipartUpload, publish_joined, read_parts
from callfs.fs.context import FileContext
from callfs.fs.leftovers import make_room, with_room
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.quotas import check_size
from callfs.fs.upload_index import USER_QUOTA, quota_holders, quota_scope
from callfs.fs.uploads.appending import Append
from callfs.fs.uploads.claims import claimed
from callfs.fs.uploads.errors import (
    TRANSIENT_ERRORS,
    after_storing,
    to_precondition_failed,
    upload_not_found,
    with_unfinished_uploads,
)
from callfs.fs.uploads.intake import Source as Body
from callfs.fs.uploads.plan import Part, Progress, UploadPlan, with_length
from callfs.fs.uploads.publish import account_of, admit_upload, check_still_stored, poll_publication
from callfs.fs.uploads.reservations import reservation_lock
from callfs.fs.uploads.superseded import superseded_ids
from callfs.fs.uploads.takeover_lock import TakeoverLock
from callfs.fs.usage.open_uploads import UploadSummary
from callfs.fs.write.pipeline import Write
from callfs.fs.write.spec import ExpectedDigest, Source, readers_outcome
from callfs.metadata.buckets.multipart import (
    RESULTS,
    CompleteUpload,
    DeclareLength,
    UploadState,
    check_offset,
    is_resumable,
    offset_mismatch,
    upload_path,
)
from callfs.metadata.history.items import UPLOADS, retained_of
from callfs.metadata.quotas import NOTHING, Totals, user_account
from callfs.model import ROOT_INODE_ID, BlobRef, Inode, LocalPlacement, Principal
from callfs.runtime.deferreds import Mutex
from callfs.runtime.requesters import outliving
from callfs.storage.content.copy_blob import iter_chunks
from callfs.storage.discard import discard


class _Completion(Completion):
    """
    The publisher of a shared upload's file.

    :ivar consumed: the IDs of the uploads that it concatenates.
    :ivar charged: the parts that it removes from the user's total.
    """

    consumed: tuple[str, ...] = ()
    charged: Totals

    async def check_quotas(self, chain: Sequence[Inode], existing: Inode | None, size: int) -> int | None:
        return await check_size(
            self.context,
            self.principal,
            self.path,
            chain,
            existing,
            size,
            charged=self.charged,
            completed_id=self.upload.id,
        )

    def command(self, **fields: Any) -> CompleteUpload:
        return replace(super().command(**fields), is_resumable=True, consumed=self.consumed)


class SharedUploads:
    """
    The shared uploads of all nodes. Only its creator can use an upload; administrators can list and delete it.

    :param expiry_seconds: ``server.upload_expiry``, the idle time after which an upload expires.
    """

    def __init__(self, context: FileContext, multipart: MultipartUploads, expiry_seconds: float) -> None:
        self._context = context
        self._multipart = multipart
        self._expiry_seconds = expiry_seconds
        # These locks only avoid wasted work on this node. The commands guarantee correctness.
        self._requests = WeakValueDictionary[str, TakeoverLock]()
        self._completions = WeakValueDictionary[str, Mutex]()
        self._appends: set[Append] = set()

    async def unfinished(self, principal: Principal, of_everyone: bool = False) -> list[Progress]:
        """Return the principal's uploads, oldest first. For an administrator, ``of_everyone`` adds all others."""
        if of_everyone and principal.is_admin:
            return await self._all()
        context, account = self._context, await account_of(self._context, principal)
        items = await context.usage.uploads.sent_by(context.metadata, principal, is_shared=True)
        found = sorted((_progress_of(_upload_of(each)) for each in items), key=lambda each: each.id)
        return [each for each in found if each.plan.is_open_to(principal, account)]

    async def create(self, principal: Principal, plan: UploadPlan) -> Progress:
        """Create an upload, provided that it could be published in the current state."""
        async with reservation_lock(self._context, principal, plan.path):
            try:
                plan = await self._admit(principal, plan)
            except QuotaExceeded:
                if plan.is_final or not await self._remove_superseded(principal, plan):
                    raise
                plan = await self._admit(principal, plan)
            progress = _progress_of(await self._begin(principal, plan))
        return await self._complete(principal, progress.id) if progress.awaits_publication else progress

    async def _admit(self, principal: Principal, plan: UploadPlan) -> UploadPlan:
        plan = await admit_upload(self._context, principal, plan)
        check = partial(self._check_quotas, principal, plan, 0 if plan.deferred else plan.length)
        # The parts of a concatenation may be from an earlier credential.
        await (check() if plan.is_final else with_room(self._context, check, principal, is_new_shared=True))
        return plan

    async def peek(self, principal: Principal, upload_id: str) -> Progress:
        """Return the stored state of an upload or its result, without interrupting or publishing it."""
        found = await self._find(principal, upload_id)
        return found if isinstance(found, Progress) else _progress_of(found)

    async def progress(self, principal: Principal, upload_id: str) -> Progress:
        """Return an upload's progress. A request that is appending on this node ends, and keeps its data."""

        async def query() -> Progress:
            progress = await self.peek(principal, upload_id)
            if not progress.awaits_publication:
                return progress
            return await poll_publication(self._context, self._complete(principal, upload_id))

        return await (await self._lock_of(principal, upload_id)).run(query)

    async def receive(
        self,
        principal: Principal,
        upload_id: str,
        offset: int,
        body: Body,
        checksum: ExpectedDigest | None = None,
        length: int | None = None,
    ) -> Progress:
        """Append to an upload, and publish it if that completes it."""
        principal = await self._context.users.current(principal)

        async def add() -> Progress:
            upload = await self._find(principal, upload_id)
            if isinstance(upload, Progress):
                if offset != upload.offset:
                    raise offset_mismatch(upload.offset)
                return upload
            check_offset(upload.state, offset)
            await self._append(principal, upload, body, checksum, length)
            progress = await self.peek(principal, upload_id)
            with after_storing():
                return await self._complete(principal, upload_id) if progress.awaits_publication else progress

        return await (await self._lock_of(principal, upload_id)).run(add, preemptible=True)

    async def remove(self, principal: Principal, upload_id: str) -> str:
        """Terminate an upload, and return its path. A file that was already published from it is kept."""
        found = await self._load(upload_id) if principal.is_admin else await self._find(principal, upload_id)
        if isinstance(found, Progress):
            return found.plan.path
        await self._abort(upload_id)
        return _progress_of(found).plan.path

    async def concatenate(self, principal: Principal, plan: UploadPlan, parts: Sequence[Part]) -> Progress:
        """
        Concatenate parts into a file, then delete them. This runs to completion even if the client disconnects.

        :param parts: shared uploads, or blobs on the disks of nodes.
        """
        return await self._context.background.run(outliving(self._concatenate(principal, plan, parts)))

    def stop_appending(self) -> None:
        """End the running requests, so that their bytes are stored before this process exits."""
        for append in list(self._appends):
            append.stop()

    # Lookup.

    async def _all(self) -> list[Progress]:
        records = UPLOADS.read_all(self._context.metadata, ROOT_INODE_ID)
        return sorted([_progress_of(_upload_of(each.value)) async for each in records], key=lambda each: each.id)

    async def _load(self, upload_id: str) -> MultipartUpload | Progress:
        """Return an unfinished upload, or the result of a finished one."""
        item = await self._context.metadata.get(upload_path(upload_id))
        if item is not None and is_resumable(item):
            if not retained_of(item).is_partial:
                return _upload_of(item)
            await self._abort(upload_id)  # a lost part has been purged
        if (record := await RESULTS.read(self._context.metadata, upload_id)) is None:
            raise upload_not_found()
        result, plan = record.value, _plan_of(record.value.state)
        return Progress(
            id=upload_id,
            plan=plan,
            offset=plan.length,
            expires_at=result.at,
            etag=f'"{plan.content_id}"',
            readers=None if plan.readers is None else readers_outcome(result.mode, result.was_closed),
        )

    async def _find(self, principal: Principal, upload_id: str) -> MultipartUpload | Progress:
        """Like :meth:`_load`, but report an outdated result or another's upload as not found."""
        found = await self._load(upload_id)
        plan = found.plan if isinstance(found, Progress) else _plan_of(found.state)
        if not plan.is_open_to(principal, await account_of(self._context, principal)):
            raise upload_not_found()
        if isinstance(found, Progress):
            await check_still_stored(self._context, plan)
        return found

    async def _outcome(self, upload_id: str) -> Progress:
        """Return the state of an upload for the request that has completed it, even if its file is already gone."""
        found = await self._load(upload_id)
        return found if isinstance(found, Progress) else _progress_of(found)

    async def _lock_of(self, principal: Principal, upload_id: str) -> TakeoverLock:
        await self._find(principal, upload_id)  # nobody else may interrupt a request
        return self._requests.setdefault(upload_id, TakeoverLock(self._context.clock))

    # Changes.

    async def _check_quotas(
        self, principal: Principal, plan: UploadPlan, size: int, ignored_ids: Collection[str] = ()
    ) -> None:
        """Check that further bytes fit even if the user's own uploads reach their declared lengths."""
        context = self._context
        chain = await context.metadata.get_chain(plan.path) if plan.path else ()
        if not (holders := quota_holders(principal, chain, plan.path)):
            return
        existing = chain[-1] if chain and chain[-1].path == plan.path else None
        uploads, account = await context.usage.uploads.shared(context.metadata), user_account(plan.user)
        reserved = {each: uploads.total(_file_claim, each or paths.ROOT, account, ignored_ids) for each in holders}
        charged = NOTHING
        if USER_QUOTA in reserved:
            reserved[USER_QUOTA] += uploads.total(_part_claim, paths.ROOT, account, ignored_ids)
            charged = uploads.total(_charge, paths.ROOT, account)
        try:
            await check_size(
                context,
                principal,
                plan.path,
                chain,
                existing,
                size,
                reserved,
                checks_history=False,
                charged=charged,
            )
        except QuotaExceeded as error:
            if all(each == NOTHING for each in reserved.values()):
                raise
            raise with_unfinished_uploads(error) from None

    async def _remove_superseded(self, principal: Principal, new: UploadPlan) -> bool:
        """Abort the superseded uploads that keep a new one from fitting, and return whether it may fit now."""
        # Their parts are charged to the user, so the admission may have been refused because of them.
        new = await admit_upload(self._context, replace(principal, quota=None), new)
        check = partial(self._check_quotas, principal, new, 0 if new.deferred else new.length)
        try:
            await check()
        except QuotaExceeded as refusal:
            superseded = await self._superseded_by(principal, new)
            try:
                await check(superseded)
            except QuotaExceeded:
                return False  # the refusal names only one of the quotas
            await make_room(self._context, refusal, principal, is_new_shared=True, superseded=superseded)
        return True

    async def _superseded_by(self, principal: Principal, new: UploadPlan) -> set[str]:
        context, plans = self._context, {}
        chain = await context.metadata.get_chain(new.path) if new.path else ()
        uploads = await context.usage.uploads.shared(context.metadata)
        for each in sorted(uploads.sent_by(principal, quota_scope(principal, chain, new.path))):
            is_idle = (lock := self._requests.get(each.id)) is None or lock.is_free
            if is_idle and not each.is_final:
                item = await context.metadata.get(upload_path(each.id))
                if item is not None and not (progress := _progress_of(_upload_of(item))).awaits_publication:
                    plans[each.id] = progress.plan
        return await superseded_ids(context, principal, new, plans)

    async def _begin(self, principal: Principal, plan: UploadPlan) -> MultipartUpload:
        state = UploadState(plan=msgspec.json.encode(plan).decode(), length=None if plan.deferred else plan.length)
        expiry_seconds = plan.expiry_seconds(self._expiry_seconds)
        try:
            return await self._multipart.begin(principal, plan.path or paths.ROOT, state, expiry_seconds)
        except Conflict as error:
            raise to_precondition_failed(error) from error

    async def _append(
        self,
        principal: Principal,
        upload: MultipartUpload,
        body: Body,
        checksum: ExpectedDigest | None,
        length: int | None,
    ) -> None:
        context, plan, offset = self._context, _plan_of(upload.state), upload.state.parts.bytes
        try:
            if length is not None and (declared := with_length(plan, length, offset)) != plan:
                command = DeclareLength(at=context.now(), upload_id=upload.id, offset=offset, length=length)
                upload, plan = _upload_of(await context.metadata.apply(command)), declared
            if plan.is_through_link:  # its length is not reserved
                size = plan.length - offset if body.declared_length is None else body.declared_length
                check = partial(self._check_quotas, principal, plan, size)
                await with_room(context, check, principal, upload.id, is_new_shared=True)
            expiry_seconds = plan.expiry_seconds(self._expiry_seconds)
            append = Append(context, principal, upload, plan.length, body, checksum, expiry_seconds)
            self._appends.add(append)
            try:
                await append.run()
            finally:
                self._appends.remove(append)
        except Conflict as error:
            if error.details.get(S3_CODE) == "InvalidBucketState":  # no other offset would be accepted either
                raise to_precondition_failed(error) from error
            raise
        except NotFound:
            # The upload was removed, or another request has completed it.
            raise offset_mismatch((await self.peek(principal, upload.id)).offset) from None
        except ContentLost as error:
            await self._abort(upload.id)
            raise FileNotFound(error.message) from None  # clients start a new upload only after this status

    async def _abort(self, upload_id: str) -> None:
        with suppress(NotFound):
            await UnfinishedMultipart(self._context).abort(upload_id)

    async def _complete(self, principal: Principal, upload_id: str) -> Progress:
        """Publish a complete upload and wait for the result. Publication continues if the caller is cancelled."""
        lock = self._completions.setdefault(upload_id, Mutex())
        await lock.acquire()
        return await self._context.background.run(self._publish(principal, upload_id, lock))

    async def _publish(self, principal: Principal, upload_id: str, lock: Mutex) -> Progress:
        """Publish an upload, or delete it if it is rejected. Then release the lock."""
        try:
            upload = await self._load(upload_id)
            if isinstance(upload, MultipartUpload):
                async with claimed(self._context, upload_id, upload.state.parts.bytes):
                    completion = self._completion(await self._context.users.current(principal), upload)
                    await publish_joined(completion, await self._multipart.parts(upload))
                    self._context.on_garbage_queued()
        except (AuthenticationFailed, *TRANSIENT_ERRORS):
            raise  # a later request can finish the upload, if necessary with another key
        except CallFSError as error:
            await self._abort(upload_id)
            if await RESULTS.read(self._context.metadata, upload_id) is None:  # else another node was faster
                raise _rejection(error) from None
        finally:
            lock.release()
        return await self._outcome(upload_id)

    def _completion(self, principal: Principal, upload: MultipartUpload) -> _Completion:
        plan = _plan_of(upload.state)
        completion = _Completion(self._context, principal, plan.path, replace(plan, size=plan.length))
        completion.upload, completion.charged = upload, upload.state.parts
        completion.outlasts_request = True
        return completion

    # Concatenation.

    async def _concatenate(self, principal: Principal, plan: UploadPlan, parts: Sequence[Part]) -> Progress:
        try:
            return await self._publish_concatenation(principal, plan, parts)
        finally:
            await self._discard_blobs(parts)

    async def _discard_blobs(self, parts: Sequence[Part]) -> None:
        for part in parts:
            if part.blob_id:
                await discard(
                    self._context, BlobRef(part.blob_id, part.size, b"", LocalPlacement(part.instance_id))
                )

    async def _publish_concatenation(
        self, principal: Principal, plan: UploadPlan, parts: Sequence[Part]
    ) -> Progress:
        context = self._context
        stored = {part.id: await self._stored_parts(principal, part.id) for part in parts if not part.blob_id}
        # The completion checks the user's quota, to which the shared parts are already charged.
        plan = await admit_upload(context, replace(principal, quota=None), plan)
        upload = await self._begin(principal, plan)
        completion = self._completion(principal, upload)
        completion.consumed = tuple(stored)
        for inodes in stored.values():
            completion.charged += Totals(min(len(inodes), 1), sum(each.size for each in inodes))
        try:
            if any(part.blob_id for part in parts):
                async with aclosing(self._read_all(parts, stored)) as body:
                    await Write(completion).store(Source(body, plan.length))
            else:
                await publish_joined(completion, [each for part in parts for each in stored[part.id]])
        except Exception as error:
            # The client does not know this upload. Aborting it also settles an unknown outcome.
            with suppress(CallFSError):
                await self._abort(upload.id)
                return await self.peek(principal, upload.id)  # this finds only a published result
            if isinstance(error, CallFSError):
                raise _rejection(error) from None
            raise
        context.on_garbage_queued()
        return await self._outcome(upload.id)

    async def read_part(self, principal: Principal, part: Part) -> AsyncGenerator[bytes]:
        """Yield the content of a finished part. A part that is a blob is deleted afterwards."""
        stored = {} if part.blob_id else {part.id: await self._stored_parts(principal, part.id)}
        try:
            async with aclosing(self._read_all([part], stored)) as chunks:
                async for chunk in chunks:
                    yield chunk
        finally:
            await self._discard_blobs([part])

    async def _stored_parts(self, principal: Principal, upload_id: str) -> list[Inode]:
        upload = await self._find(principal, upload_id)
        if isinstance(upload, Progress) or not _progress_of(upload).is_finished_part:
            raise BadRequest(f"{upload_id} is not a completed partial upload")
        return await self._multipart.parts(upload)

    async def _read_all(self, parts: Sequence[Part], stored: dict[str, list[Inode]]) -> AsyncGenerator[bytes]:
        for part in parts:
            if part.blob_id:
                disk = await self._context.backend_at(LocalPlacement(part.instance_id))
                with closing(await disk.open(part.blob_id)) as reader:
                    async for chunk in iter_chunks(reader):
                        yield chunk
            else:
                async with aclosing(read_parts(self._context, stored[part.id])) as chunks:
                    async for chunk in chunks:
                        yield chunk


def _file_claim(upload: UploadSummary) -> Totals:
    """Return what an upload reserves for its file. A concatenation is covered by its parts."""
    return NOTHING if upload.is_final or upload.path == paths.ROOT else Totals(1, upload.claimed_bytes)


def _part_claim(upload: UploadSummary) -> Totals:
    """Return what a partial upload reserves. It counts only against its user's quota."""
    return Totals(0, upload.claimed_bytes) if upload.path == paths.ROOT else NOTHING


def _charge(upload: UploadSummary) -> Totals:
    """Return the part of an upload's claim that its user's total already includes."""
    return NOTHING if upload.is_final else Totals(int(upload.parts.bytes > 0), upload.parts.bytes)


def _upload_of(item: Inode) -> MultipartUpload:
    return MultipartUpload(retained_of(item).path, item)


def _plan_of(state: UploadState) -> UploadPlan:
    assert state.plan is not None
    plan = msgspec.json.decode(state.plan, type=UploadPlan)
    return plan if state.length is None else replace(plan, length=state.length, deferred=False)


def _progress_of(upload: MultipartUpload) -> Progress:
    state, expires_at = upload.state, retained_of(upload.item).expires_at
    return Progress(id=upload.id, plan=_plan_of(state), offset=state.parts.bytes, expires_at=expires_at)


def _rejection(error: CallFSError) -> CallFSError:
    """Return the error of a completion in the form that tus clients expect."""
    if isinstance(error, NotFound):
        return upload_not_found()
    if error.details.get(S3_CODE) == "InvalidPart":
        return FileNotFound("a part of the upload is lost; start a new one")
    return to_precondition_failed(error) if isinstance(error, Conflict) else error
