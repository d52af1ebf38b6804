"""Upgrades the administrators' links from before format 4, so that they end when their target becomes private."""

from collections.abc import Callable

from msgspec.structs import replace

from callfs.fs.context import FileContext
from callfs.fs.links.creator import chain_to, closed_in, is_by_admin, seems_newly_private
from callfs.fs.links.shared import SharedLinks
from callfs.jobs.services import new_job
from callfs.metadata.commands import RecordLinkPrivacy
from callfs.metadata.interfaces import ANY_CREATOR
from callfs.model import Closed, Link, Principal
from callfs.paths import is_reachable
from callfs.runtime.periodic_job import PeriodicService

_CHECK_SECONDS = 5.0
_REPEAT_SECONDS = 3600.0
"""The time between passes. A later pass finds the links whose targets have been restored from the trash."""


class LinkPrivacyJob(PeriodicService):
    """The job that runs :func:`record_privacy`. All nodes may run it at once."""

    def __init__(self, context: FileContext, links: SharedLinks) -> None:
        super().__init__(
            new_job(context, "janitor", "older_links", "janitor_failed", self._run, _CHECK_SECONDS, is_shared=True)
        )
        self._context, self._links = context, links
        self._due_seconds = 0.0

    async def _run(self) -> None:
        clock = self._context.clock
        if clock.seconds() >= self._due_seconds:
            await record_privacy(self._context, self._links, self.job.should_stop)
            if not self.job.should_stop():
                self._due_seconds = clock.seconds() + _REPEAT_SECONDS


async def record_privacy(context: FileContext, links: SharedLinks, should_stop: Callable[[], bool]) -> None:
    """Record what is private along each administrator's link that lacks this, as a new link does."""
    async for link in links.stored(ANY_CREATOR):
        if should_stop():
            return
        is_older = link.terms.closed is None and link.used_at is None and is_by_admin(link)
        if is_older and (closed := await _closed_for(context, link)) is not None:
            command = RecordLinkPrivacy(at=context.credential_time(), token_hash=link.token_hash, closed=closed)
            await context.metadata.apply(command)


async def _closed_for(context: FileContext, link: Link) -> Closed | None:
    """
    Return the value of ``closed`` that gives a link the access that it has now, and no more.

    :return: ``None`` if the target is not in the tree.
    """
    target = await context.metadata.get_by_id(link.inode_id)
    if target is None or not is_reachable(target.path):
        return None
    chain = await chain_to(context, target)
    if seems_newly_private(Principal(link.created_by), chain, link.created_at):
        return ()
    return closed_in((*chain[:-1], replace(target, id=link.terms.issued_for or target.id)))
