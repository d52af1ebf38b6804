"""The asynchronous forms of listings, downloads, the change feed and the content of uploads."""

import asyncio
import inspect
import io
import threading
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from typing import Any, Protocol, Self

from callfs.client import calls
from callfs.client.aio.threads import Pool, Threads, in_task
from callfs.client.bodies import CHUNK_BYTES, Content
from callfs.client.changes import Watch
from callfs.client.downloads import Download
from callfs.client.values.changes import Change


class AsyncReader(Protocol):
    """A binary file with an asynchronous ``read``, such as Starlette's ``UploadFile``."""

    async def read(self, size: int, /) -> bytes:
        """Return up to ``size`` bytes, or none at the end."""


AsyncContent = Content | AsyncIterable[bytes] | AsyncReader


def blocking_chunks(content: Any) -> Iterator[bytes] | None:
    """Return an iterator with which a thread reads asynchronous content, or ``None`` for other content."""
    # Prefer read(), because iterating over a file yields lines of any length.
    if inspect.iscoroutinefunction(getattr(content, "read", None)):
        return iter(lambda: in_task(content.read, CHUNK_BYTES), b"")
    if isinstance(content, AsyncIterable):
        chunks, end = aiter(content), object()
        return iter(lambda: in_task(anext, chunks, end), end)
    return None


class Listing[T](AsyncIterator[T]):
    """The items of a blocking listing, which a thread fetches one page at a time."""

    def __init__(self, threads: Threads, items: Iterator[T]) -> None:
        self._threads = threads
        self._items = items
        self._page: deque[T] = deque()
        self._is_fetching = False
        """Stays set after a failure, because the blocking iterator would then end as if it were complete."""

    async def __anext__(self) -> T:
        if self._is_fetching:
            raise RuntimeError("this listing has failed, was canceled or is in use by another task; list again")
        if not self._page:
            self._is_fetching = True
            self._page = await self._threads.run(self._fetch)
            self._is_fetching = False
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    def _fetch(self) -> deque[T]:
        page: deque[T] = deque()
        call = calls.current.get()
        assert call is not None
        for item in self._items:
            page.append(item)
            if call.is_page_ended:
                break
        return page


class AsyncWatch:
    """A :class:`Watch` for ``async for``. If a wait is canceled, as by a timeout, the next one misses no change."""

    def __init__(self, threads: Threads, watch: Watch) -> None:
        self._threads = threads
        self._watch = watch
        self._turn = asyncio.Lock()

    @property
    def cursor(self) -> str:
        """The cursor from which to resume after the changes returned so far."""
        return self._watch.cursor

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        async with self._turn:
            while (change := self._watch._take()) is None:
                self._watch._add(await self._threads.run(self._watch._poll, Pool.UNLIMITED))
            return change


class AsyncDownload:
    """
    A :class:`Download` for ``async with``. ``async for`` yields chunks. A canceled read consumes nothing.

    :ivar entry: the file's metadata.
    """

    def __init__(self, threads: Threads, download: Download) -> None:
        self.entry = download.entry
        self._threads = threads
        self._download = download
        self._turn = asyncio.Lock()
        # The thread of a canceled read can still be using the download, and can still move its position.
        self._in_use = threading.Lock()
        self._position = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if chunk := await self._run(self._download.read1):
            return chunk
        raise StopAsyncIteration

    async def read(self, size: int | None = -1) -> bytes:
        """Read ``size`` bytes, or all remaining bytes."""
        return await self._run(lambda: self._download.read(size))

    async def readline(self, size: int | None = -1) -> bytes:
        """Read one line, or at most ``size`` bytes of it."""
        return await self._run(lambda: self._download.readline(size))

    async def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Change the position, and return the new one."""
        return await self._run(lambda: self._download.seek(offset, whence))

    def tell(self) -> int:
        """Return the current position."""
        return self._position

    async def close(self) -> None:
        """Release the connection."""
        if self._in_use.acquire(blocking=False):
            try:
                self._download.close()
            finally:
                self._in_use.release()
        else:  # a canceled task must not queue for a thread
            await self._threads.run(self._close_after_read, Pool.UNLIMITED)

    def _close_after_read(self) -> None:
        with self._in_use:
            self._download.close()

    async def _run[T](self, operation: Callable[[], T]) -> T:
        def run() -> tuple[T, int]:
            with self._in_use:
                self._download.seek(self._position)
                return operation(), self._download.tell()

        async with self._turn:
            result, self._position = await self._threads.run(run)
        return result
