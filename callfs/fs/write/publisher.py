"""
The half of a write that concerns the tree: whether the file may be written, and the command that writes it.

A front end that publishes differently passes a subclass to :class:`callfs.fs.write.pipeline.Write`.
"""

import sys
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace
from twisted.logger import Logger

from callfs.errors import (
    BadRequest,
    PayloadTooLarge,
)
from callfs.fs.admission import check_early
from callfs.fs.context import FileContext, locked
from callfs.fs.leftovers import with_room
from callfs.fs.quotas import Guard, apply_with_usage, check_size
from callfs.fs.write.encryption import refuse_plaintext
from callfs.fs.write.ordering import apply_in_order, check_not_superseded
from callfs.fs.write.spec import WriteSpec
from callfs.ids import new_content_id
from callfs.media_types import type_of_name
from callfs.metadata.commands import CreateFile, PutFile, Written
from callfs.metadata.decisions.namespace.create import PlannedWrite
from callfs.metadata.storage.stored import Goal
from callfs.model import (
    BlobRef,
    Inode,
    Preconditions,
    Principal,
)
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.runtime import requesters
from callfs.runtime.quantities import size_text
from callfs.storage.content.new_content import (
    Affinity,
    check_placement,
)
from callfs.storage.content.publishing import apply_publishing

Recheck = Callable[[], Awaitable[None]]
"""A function that raises an error if content that has arrived may no longer be published."""

_DIGEST_ALGORITHMS = frozenset({"md5", "sha1", "sha256", "sha512"})

_log = Logger()


class Admission(NamedTuple):
    """
    The state in which a write was admitted.

    :param chain: the existing inodes along the path.
    :param existing: the file that would be replaced.
    :param quota_bytes: the size beyond which the quotas must be checked again, or ``None`` if any size fits.
    """

    chain: Sequence[Inode]
    existing: Inode | None
    quota_bytes: int | None = None


class StoredContent(msgspec.Struct, frozen=True):
    """
    Content that is durable and verified, but not yet referenced by a file.

    :param data: the inline content, or the checksums of the shards.
    :param is_guess: see :class:`callfs.metadata.commands.CreateFile`, which also describes ``goal``.
    :param headers: the stored headers that were derived from the content.
    """

    blob: BlobRef
    data: bytes
    goal: Goal | None
    is_guess: bool
    headers: dict[str, str] | None


class Publisher:
    """
    The destination of one write. A subclass may override any public method, and may change the path and options.

    :ivar principal: the writer. It is updated when content that took time has arrived.
    :ivar size: the declared size of the content, if any. The write sets it and ``max_size`` from its source.
    :ivar may_be_plaintext: whether it is known that nothing demands encryption.
    :ivar access: the access of the writer, once :meth:`admit` has looked it up.
    :ivar has_command: whether a command may have been submitted.
    :ivar requester: the request that must not have been abandoned when the content is published, if any.
    :ivar outlasts_request: whether the write continues after its client has been told to try again.
    :ivar affinity: what places content that belongs to a multipart upload. :meth:`admit` sets it.
    :cvar needs_sha256: false if a CRC digest suffices for the content; see :mod:`callfs.crc_digests`.
    """

    max_size = sys.maxsize
    has_command = False
    needs_sha256 = True
    affinity: Affinity | None = None
    outlasts_request = False
    access: Access

    def __init__(
        self, context: FileContext, principal: Principal, path: str, spec: WriteSpec, recheck: Recheck | None = None
    ) -> None:
        self.context = context
        self.principal = principal
        self.path = path
        self.spec = spec
        self.size = spec.size
        self.recheck = recheck
        self.requester = requesters.current()  # the commit is shielded, and can outlive the request
        self._origin = requesters.origin()
        # Without a key file, nothing is encrypted and no bucket demands it.
        self.may_be_plaintext = context.keys.path is None and not spec.must_encrypt

    async def admit(self) -> Admission:
        """Check that the command would be accepted in the current state."""
        spec = self.spec
        write = PlannedWrite(
            at=self.context.now(),
            principal=self.principal,
            path=self.path,
            preconditions=spec.preconditions,
            create_only=spec.create_only,
            headers=spec.headers,
            mode=spec.mode,
            readers=spec.readers,
        )
        lookup = await check_early(self.context.metadata, write)
        self.access = lookup.access
        self.check_options()
        chain, existing = lookup.access.whole_chain, lookup.inode
        quota_bytes = await self.check_quotas(chain, existing, self.size or 0)
        self._confine(chain)
        return Admission(chain, existing, quota_bytes)

    def check_options(self) -> None:
        """Check that the cluster can honor the options, and that the declared size is within the source's limit."""
        spec = self.spec
        if spec.backend is not None or spec.coding is not None:
            check_placement(self.context, spec.backend, spec.coding)
        self.check_limit(self.size or 0)
        for digest in spec.digests:
            if digest.algorithm not in _DIGEST_ALGORITHMS:
                raise BadRequest(f"unsupported digest algorithm {digest.algorithm!r}")

    async def check_encryption(self, blob: BlobRef | None = None) -> None:
        """
        Refuse plaintext if the write or its bucket demands encryption.

        :param blob: the content, if it is stored. Encryption may have been disabled since the write was admitted.
        """
        if self.may_be_plaintext:
            return
        if not ((await self.context.encryption()).on_disks if blob is None else blob.is_encrypted()):
            await refuse_plaintext(self.context, self.final_path(), self.spec.must_encrypt)
            self.may_be_plaintext = True

    def label_path(self) -> str:
        """Return the path for the labels of the new blobs."""
        return self.path

    def final_path(self) -> str:
        """Return the path of the file that the content is for."""
        return self.path

    def check_quotas(self, chain: Sequence[Inode], existing: Inode | None, size: int) -> Awaitable[int | None]:
        """See :func:`callfs.fs.quotas.check_size`."""
        context, principal = self.context, self.principal
        check = partial(check_size, context, principal, self.path, chain, existing, size, will_recheck=True)
        return with_room(context, check, principal)

    def _confine(self, chain: Sequence[Inode]) -> None:
        """
        Add the condition that the nearest private directory is still above the file.

        Otherwise, if that directory were moved while the body arrives, the write would recreate it as a public one.
        """
        conditions = self.spec.preconditions
        for inode in reversed(chain):
            if inode.id == conditions.inside:
                break
            if inode.is_directory and not inode.mode & OTHERS_MAY_READ:
                self.spec = replace(self.spec, preconditions=replace(conditions, inside=inode.id))
                break

    def check_limit(self, size: int) -> None:
        """Refuse content that is larger than its source allows."""
        if size > self.max_size:
            raise PayloadTooLarge(f"the body exceeds the limit of {size_text(self.max_size)}")

    async def check_sender(self) -> None:
        """Check the sender again when the content has arrived."""
        if self.recheck is not None:
            await self.recheck()
        self.principal = await self.context.users.current(self.principal)

    async def check_after_wait(self) -> None:
        """Refuse a write that is already certain to give way, so that its content need not be stored."""
        if self.may_have_left():
            await check_not_superseded(self.context, self.path, self.spec)

    def publish(self, content: StoredContent, needs_lock: bool, /) -> Awaitable[Written]:
        """
        Make the file reference the content. The write deletes the content after any error but an unknown outcome.

        :param needs_lock: whether to take the path's lock, which only avoids conflicts in the store.
        """
        if self.may_be_plaintext and not needs_lock:
            return self.apply(content)  # a small write saves a coroutine
        return self._check_and_apply(content, needs_lock)

    async def _check_and_apply(self, content: StoredContent, needs_lock: bool) -> Written:
        if not (self.may_be_plaintext or content.blob.is_encrypted()):
            await self.check_encryption(content.blob)
        if not needs_lock:
            return await self.apply(content)
        async with locked(self.context, self.path, requester=self.requester):
            return await self.apply(content)

    def may_have_left(self) -> bool:
        """Return whether the write must give way to the changes that began later."""
        if (origin := self._origin) is None:
            return False
        if origin.is_answered:
            return self.outlasts_request
        return origin.has_left or (origin.is_proxied and origin.has_waited_long)

    def apply(self, content: StoredContent) -> Awaitable[Written]:
        """Build the command for the current path and options, and apply it."""
        submit = partial(self._submit, content)
        return apply_in_order(self.context, self.principal, self.path, self.spec, self.may_have_left, submit)

    def _submit(self, content: StoredContent, conditions: Preconditions) -> Awaitable[Written]:
        context, spec, blob, headers = self.context, self.spec, content.blob, self.spec.headers
        if content.headers is not None:
            headers = (headers or {}) | content.headers
        context.failpoint("write.before_command")
        if self.requester is not None:
            self.requester.check_present()
        ids, self.has_command = context.new_ids(self.path), True
        command = self.command(
            at=context.now(),
            began_at=context.began_at(),
            principal=self.principal,
            path=self.path,
            inode_id=ids[0],
            parent_ids=ids[1:],
            content_id=spec.content_id or new_content_id(context.token_bytes),
            blob=blob,
            content=content.data,
            goal=content.goal,
            is_guess=content.is_guess,
            preconditions=conditions,
            content_type=spec.content_type or type_of_name(self.path),
            headers=headers,
            mode=spec.mode,
            mtime=spec.mtime,
            readers=spec.readers,
            save_began=spec.save_began,
        )
        applying = apply_with_usage(context, command, guard=self.guard(blob.size), requester=self.requester)
        return apply_publishing(context, self.path, (blob,), applying)

    def guard(self, _size: int, /) -> Guard | None:
        """Return the quota check that the command cannot make for content of this size, if there is one."""
        return None

    def command(self, **fields: Any) -> CreateFile | PutFile:
        """Return the command that publishes the content."""
        if self.spec.create_only:
            return CreateFile(**fields)
        return PutFile(garbage_not_before_at=self.context.garbage_not_before(fields["at"]), **fields)
