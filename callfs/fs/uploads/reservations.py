"""Checks resumable uploads against quotas, together with their user's other unfinished uploads on this node."""

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import NamedTuple

from callfs import paths
from callfs.backends.interfaces import IPartialUpload
from callfs.errors import MetadataUnavailable, PayloadTooLarge, QuotaExceeded
from callfs.fs.context import FileContext, locked
from callfs.fs.quotas import check_size
from callfs.fs.upload_index import USER_QUOTA, UploadIndex, quota_holders
from callfs.fs.upload_limits import Uploader
from callfs.fs.uploads.errors import with_unfinished_uploads
from callfs.fs.uploads.intake import Source, append_body
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write.spec import ExpectedDigest
from callfs.locks.interfaces import QUOTA_PREFIX
from callfs.metadata.quotas import NOTHING, Totals, quotas_along, user_account
from callfs.model import Principal
from callfs.runtime.requesters import Requester


@asynccontextmanager
async def reservation_lock(
    context: FileContext, principal: Principal, path: str, requester: Requester | None = None
) -> AsyncIterator[None]:
    """
    Let an upload check and record its claim on the quotas while no other upload under the same quota does.

    Only the innermost quota is locked, so that customers who share one further up do not wait for each other.
    """
    names: list[str] = []
    with suppress(MetadataUnavailable):  # the check is then skipped too, and the store may also hold the locks
        chain = await context.metadata.get_chain(path) if path else ()
        names = [] if principal.quota is None else [user_account(principal.user)]
        names += [part[-1].path for part, _ in quotas_along(chain, path)]
    async with (
        locked(context, f"{QUOTA_PREFIX}uploads {names[-1]}", requester=requester) if names else nullcontext()
    ):
        yield


class LocalSummary(NamedTuple):
    """An unfinished upload on this node, as its index knows it; see :class:`callfs.fs.upload_index.Indexed`."""

    id: str
    uploader: Uploader
    place: str
    last_key_id: str | None
    is_part: bool
    claimed_bytes: int


def _file_claim(upload: LocalSummary) -> Totals:
    return NOTHING if upload.is_part else Totals(1, upload.claimed_bytes)


def _part_claim(upload: LocalSummary) -> Totals:
    return Totals(0, upload.claimed_bytes) if upload.is_part else NOTHING


class Reservation:
    """
    One upload's claim on the quotas.

    :param uploads: returns the present state of the unfinished uploads on this node.
    :param ignored_ids: the uploads that do not count, which include this one.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        plan: UploadPlan,
        uploads: Callable[[], UploadIndex[LocalSummary]],
        ignored_ids: Collection[str],
    ) -> None:
        self._context = context
        self._principal = principal
        self._plan = plan
        self._uploads = uploads
        self._ignored_ids = ignored_ids

    def _reserved(self, holders: Collection[str]) -> dict[str, Totals]:
        uploads, account, ignored = self._uploads(), user_account(self._plan.user), self._ignored_ids
        reserved = {each: uploads.total(_file_claim, each or paths.ROOT, account, ignored) for each in holders}
        if USER_QUOTA in reserved and not self._plan.is_final:  # a concatenation replaces its parts
            reserved[USER_QUOTA] += uploads.total(_part_claim, paths.ROOT, account, ignored)
        return reserved

    async def check(self, size: int) -> int | None:
        """Check that the upload may have this size. See :func:`callfs.fs.quotas.check_size`."""
        context, path = self._context, self._plan.path
        try:
            principal = await context.users.current(self._principal)
            chain = await context.metadata.get_chain(path) if path else ()
        except MetadataUnavailable:
            return None  # uploads continue during an outage, and the command that publishes them checks again
        if not (holders := quota_holders(principal, chain, path)):
            return None
        reserved = self._reserved(holders)
        existing = chain[-1] if chain and chain[-1].path == path else None
        try:
            return await check_size(context, principal, path, chain, existing, size, reserved)
        except QuotaExceeded as error:
            if all(each == NOTHING for each in reserved.values()):
                raise
            raise with_unfinished_uploads(error) from None

    async def append(
        self, content: IPartialUpload, body: Source, checksum: ExpectedDigest | None, claim: Callable[[int], None]
    ) -> None:
        """
        Append a body to an upload whose length is not reserved, and stop once it cannot fit.

        :param claim: records the size that the upload may reach with this body, and 0 at its end.
        """
        offset, declared = content.size, body.declared_length
        async with reservation_lock(self._context, self._principal, self._plan.path):
            max_size = await self.check(offset + (declared or 0))
            limit = self._plan.length if max_size is None else min(max_size, self._plan.length)
            # A key's stream of unknown length must not block its user's other uploads. A token has a maximum size.
            if not self._plan.is_through_link and (declared is not None or self._principal.token is not None):
                claim(limit if declared is None else offset + declared)
        try:
            await append_body(content, limit - offset, body, checksum)
        except PayloadTooLarge:
            if limit < self._plan.length:
                await self.check(limit + 1)
            raise
        finally:
            claim(0)
