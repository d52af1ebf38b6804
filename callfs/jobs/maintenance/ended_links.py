"""Writes the records of :mod:`callfs.metadata.ended_links`, and deletes the old ones."""

from collections.abc import Callable

from callfs.jobs.maintenance.upload_results import delete_expired
from callfs.metadata.commands import MAX_RECORD_WRITES, PurgeLinks, WriteRecords
from callfs.metadata.ended_links import ENDED_LINK_RETENTION_SECONDS, ENDED_LINKS, EndedLink
from callfs.metadata.interfaces import ANY_CREATOR, IMetadataStore
from callfs.model import Link

_PAGE_SIZE = MAX_RECORD_WRITES // 2
"""Replacing a record takes two writes."""


async def record_ends(metadata: IMetadataStore, purge: PurgeLinks, stopping: Callable[[], bool]) -> None:
    """Record the end of all links that a purge selects. This reads every link if it selects used ones."""
    after = (0, b"")
    while not stopping() and (page := await metadata.list_links(ANY_CREATOR, after, _PAGE_SIZE)):
        after = page[-1].expires_at, page[-1].token_hash
        ends = {link.token_hash.hex(): _end_of(link) for link in page if _selects(purge, link)}
        if writes := tuple(write for name, end in ends.items() for write in ENDED_LINKS.put(name, end)):
            await metadata.apply(WriteRecords(at=purge.at, lock=ENDED_LINKS.prefix, writes=writes))
        if not purge.used_before_at and page[-1].expires_at >= purge.expired_before_at:
            return


def _selects(purge: PurgeLinks, link: Link) -> bool:
    is_used = link.used_at is not None and link.used_at < purge.used_before_at
    return is_used or link.expires_at < purge.expired_before_at


def _end_of(link: Link) -> EndedLink:
    return EndedLink(link.expires_at, False) if link.used_at is None else EndedLink(link.used_at, True)


async def delete_old_ends(metadata: IMetadataStore, now: int, stopping: Callable[[], bool]) -> None:
    """Delete the records that are older than :data:`ENDED_LINK_RETENTION_SECONDS`."""
    await delete_expired(metadata, ENDED_LINKS, ENDED_LINK_RETENTION_SECONDS, now, stopping)
