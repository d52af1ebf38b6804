"""
Keeps a write whose client has left from replacing newer content.

Complete content is stored even if its connection closes, because the client may only have half-closed it. But
making it durable takes time, in which the client can already have uploaded the file again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from callfs.errors import FileNotFound, PreconditionFailed, ServerBusy
from callfs.fs.context import FileContext
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Written
from callfs.metadata.storage.stored import written_at
from callfs.model import Preconditions

CHANGED_MEANWHILE = "the file was changed while its upload was waiting; retry to replace it"

_ANY = ("*",)


def replaces_any_version(spec: WriteSpec) -> bool:
    """Return whether a write may replace content that its client has not seen."""
    conditions = spec.preconditions
    return (
        not spec.create_only
        and conditions.if_match in (None, _ANY)
        and conditions.if_none_match != _ANY
        and conditions.if_unmodified_since is None
        and conditions.delivery is None
    )


def replacing_only(etag: str | None, conditions: Preconditions) -> Preconditions:
    """Add the condition that the file has an entity tag or, without one, that it does not exist."""
    return replace(conditions, if_none_match=_ANY) if etag is None else replace(conditions, if_match=(etag,))


async def apply_unless_newer(
    context: FileContext,
    path: str,
    began_at: int,
    conditions: Preconditions,
    apply: Callable[[Preconditions], Awaitable[Written]],
) -> Written:
    """
    Apply a write, unless its file has content that was created after the write's request began.

    :raises ServerBusy: the file has such content.
    """
    current = await context.metadata.get(path)
    while current is None or not current.is_directory:
        # A time in the future can only come from a wrong clock.
        if current is not None and current.blob is not None and began_at < written_at(current) <= context.now():
            raise ServerBusy(CHANGED_MEANWHILE)
        etag = None if current is None else current.etag
        try:
            return await apply(replacing_only(etag, conditions))
        except (PreconditionFailed, FileNotFound):
            current = await context.metadata.get(path)
            if (current and current.etag) == etag:
                raise
    return await apply(conditions)
