"""Search below a directory. The store discards most entries, and the rest is checked like a recursive listing."""

from dataclasses import replace

from callfs.fs.context import FileContext
from callfs.fs.listing import Visibility, open_directory
from callfs.fs.types import Page
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.search import Criteria, Search
from callfs.model import Inode, Principal
from callfs.permissions import Access

__all__ = ["Criteria", "search"]

MAX_EXAMINED = 100_000
"""The maximum number of entries that one request examines. Entries that the principal cannot see do not count."""
MAX_UNFILTERED = 10_000
"""The same limit for a store that cannot discard entries, which makes each far more expensive."""
_WAYPOINT_COST = 500
"""The number of entries that an entry of an unreadable directory counts as, because it takes steps of its own."""
_MAX_STEP = 10_000
_EXAMINED_AFTER_SKIP = 16
"""The size of the step after an unreadable directory. These are often adjacent, and reading them is wasted."""


async def search(
    context: FileContext, principal: Principal, path: str, criteria: Criteria, after: str, limit: int
) -> Page:
    """
    Return the next descendants of a directory that match.

    The paging and the errors are those of :func:`callfs.fs.listing.list_page`. The work per call is limited, so a
    page that is not the last can have few entries, or none.
    """
    directory, access = await open_directory(context.metadata, principal, path)
    while True:
        page = await _search(context.metadata, directory, access, criteria, after, limit)
        directory, access = await open_directory(context.metadata, principal, path)
        if directory.id == page.directory.id:
            return replace(page, directories={**page.directories, path: access})


async def _search(
    metadata: IMetadataStore, directory: Inode, top: Access, criteria: Criteria, after: str, limit: int
) -> Page:
    principal, visibility = top.principal, Visibility(metadata, top)
    is_privileged = visibility.sees_everything or principal.is_limited_admin
    matches: list[Inode] = []
    work, max_work, step_size = 0, MAX_EXAMINED, _MAX_STEP
    while True:
        step = Search(
            criteria=criteria,
            principal=principal,
            user=None if is_privileged else principal.user,
            is_readable=visibility.is_readable,
            may_have_grants=visibility.may_have_grants,
            max_examined=max(1, min(step_size, _MAX_STEP, max_work - work)),
            max_matches=limit + 1 - len(matches),
        )
        found = await metadata.search(directory.path, after, step)
        visible, skip_to = await visibility.select(found.entries, after)
        matches += [inode for inode in visible if criteria.matches(principal, inode)]
        if len(matches) > limit:
            return Page(directory, matches[:limit], matches[limit - 1].path, visibility.readable)
        if found.is_finished and skip_to is None:
            return Page(directory, matches, None, visibility.readable)
        after = found.entries[-1].path if skip_to is None else skip_to
        # The client can decode the cursor, so it must be the path of a visible entry. Its position must not depend
        # on the number of steps, which hidden names influence.
        can_stop = bool(visible) and visible[-1].path == after
        work += found.omitted + len(visible) + (_WAYPOINT_COST - 1 if can_stop and skip_to else 0)
        max_work = max_work if found.is_filtered else min(max_work, MAX_UNFILTERED)
        if work >= max_work and can_stop:
            return Page(directory, matches, after, visibility.readable)
        examined = found.omitted + len(found.entries)
        step_size = _EXAMINED_AFTER_SKIP if skip_to else max(step_size, 8 * examined)
