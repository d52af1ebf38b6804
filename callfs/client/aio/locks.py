"""The asynchronous form of a lock."""

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Self

from callfs.client.aio.threads import Pool, Threads
from callfs.client.client import Client
from callfs.client.locks import Lock


class AsyncLock[C]:
    """
    A :class:`Lock` for ``async with``. A thread renews it, so a busy event loop does not lose it.

    :ivar path: the locked path.
    """

    def __init__(self, threads: Threads, lock: Lock[Client], wrap: Callable[[Client], C]) -> None:
        self.path = lock.path
        self._threads = threads
        self._lock = lock
        self._wrap = wrap

    @property
    def id(self) -> str:
        """See :attr:`Lock.id`."""
        return self._lock.id

    @property
    def files(self) -> C:
        """An :class:`AsyncClient` whose changes all name this lock."""
        return self._wrap(self._lock.files)

    @property
    def is_lost(self) -> bool:
        """See :attr:`Lock.is_lost`."""
        return self._lock.is_lost

    def check(self) -> None:
        """See :meth:`Lock.check`."""
        self._lock.check()

    async def __aenter__(self) -> Self:
        try:
            await self._threads.run(self._lock.__enter__, Pool.UNLIMITED)
        except asyncio.CancelledError:
            self._lock._abandon()  # the thread may have taken the lock just now
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self._threads.run(lambda: self._lock.__exit__(kind, error, trace), Pool.UNLIMITED)
        except asyncio.CancelledError:
            self._lock._abandon()  # the thread may not have started
            raise
