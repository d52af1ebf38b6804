"""Iteration over a directory listing of any length, in constant memory."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred

from callfs.fs.context import FileContext
from callfs.fs.namespace import list_page
from callfs.fs.types import Page
from callfs.model import Principal

PAGE_ENTRIES = 500


@dataclass(frozen=True)
class Listing:
    """
    A listing whose first page has been read, so that most errors are raised before a response begins.

    :param read: returns the page after a cursor, given the number of entries read so far.
    :param limit: the maximum total number of entries.
    """

    first: Page
    read: Callable[[str, int], Coroutine[Any, Any, Page]]
    limit: int | None

    async def pages(self, read_ahead: bool = False) -> AsyncGenerator[Page, None]:
        """
        Yield all pages. The last one has a cursor only if the limit ended the listing.

        :param read_ahead: read each page while the caller processes the previous one.
        """
        page, count = self.first, len(self.first.entries)
        while page.after is not None and count != self.limit:
            reading = Deferred.fromCoroutine(self.read(page.after, count)) if read_ahead else None
            try:
                yield page
            except GeneratorExit:
                if reading is not None:
                    reading.addErrback(lambda _: None).cancel()
                raise
            page = await (self.read(page.after, count) if reading is None else reading)
            count += len(page.entries)
        yield page


async def open_listing(
    context: FileContext,
    principal: Principal,
    path: str,
    recursive: bool,
    max_depth: int | None = None,
    after: str = "",
    limit: int | None = None,
) -> Listing:
    """See :meth:`callfs.fs.filesystem.Filesystem.listing`."""

    async def read(after: str, count: int) -> Page:
        size = PAGE_ENTRIES if limit is None else min(PAGE_ENTRIES, limit - count)
        return await list_page(context, principal, path, recursive, max_depth, after, size)

    return Listing(await read(after, 0), read, limit)
