"""Checks resumable uploads against quotas, together with their user's other unfinished uploads on this node."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from callfs.backends.interfaces import IPartialUpload
from callfs.errors import MetadataUnavailable, PayloadTooLarge, QuotaExceeded
from callfs.fs.context import FileContext
from callfs.fs.quotas import check_size
from callfs.fs.uploads.errors import with_unfinished_uploads
from callfs.fs.uploads.intake import Source, append_body
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write.spec import ExpectedDigest
from callfs.metadata.quotas import quotas_along
from callfs.model import Principal


class Reservation:
    """
    One upload's claim on the quotas.

    :param others: returns the plan and the received bytes of each other unfinished upload on this node.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        plan: UploadPlan,
        others: Callable[[], Iterable[tuple[UploadPlan, int]]],
    ) -> None:
        self._context = context
        self._principal = principal
        self._plan = plan
        self._others = others

    def _reserved(self) -> list[tuple[str, int]]:
        plan = self._plan
        # A concatenation replaces its parts.
        return [
            (other.path, other.claimed_bytes(received))
            for other, received in self._others()
            if other.user == plan.user and not (plan.is_final and other.is_part)
        ]

    async def check(self, size: int) -> int | None:
        """Check that the upload may have this size. See :func:`callfs.fs.quotas.check_size`."""
        context, path = self._context, self._plan.path
        try:
            principal = await context.users.current(self._principal)
            chain = await context.metadata.get_chain(path) if path else ()
        except MetadataUnavailable:
            return None  # uploads continue during an outage, and the command that publishes them checks again
        if principal.quota is None and not any(quotas_along(chain, path)):
            return None
        reserved = self._reserved()
        existing = chain[-1] if chain and chain[-1].path == path else None
        try:
            return await check_size(context, principal, path, chain, existing, size, reserved)
        except QuotaExceeded as error:
            if not reserved:
                raise
            raise with_unfinished_uploads(error) from None

    async def append(self, content: IPartialUpload, body: Source, checksum: ExpectedDigest | None) -> None:
        """Append a body to an upload whose length is not reserved, and stop once it cannot fit."""
        offset = content.size
        max_size = await self.check(offset + (body.declared_length or 0))
        limit = self._plan.length if max_size is None else min(max_size, self._plan.length)
        try:
            await append_body(content, limit - offset, body, checksum)
        except PayloadTooLarge:
            if limit < self._plan.length:
                await self.check(limit + 1)
            raise
