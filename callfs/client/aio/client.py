"""A client for asyncio."""

import copy
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from callfs.client.aio.methods import AsyncMethods
from callfs.client.aio.streams import AsyncDownload, AsyncWatch, blocking_chunks
from callfs.client.aio.threads import Pool, Threads, in_task
from callfs.client.changes import Watch
from callfs.client.client import Client
from callfs.client.downloads import Download

MAX_THREADS = 32


class AsyncClient(AsyncMethods):
    """
    A :class:`Client` for asyncio, with the same parameters, methods and errors.

    Methods are coroutines, except for ``token``, for ``lock``, which suits ``async with``, and for listings such as
    ``list``, which suit ``async for``.
    ``await open()`` returns an :class:`AsyncDownload`, and ``await watch()`` an :class:`AsyncWatch`. ``write`` also
    accepts an asynchronous iterable of chunks, or a file with an asynchronous ``read``. Callbacks such as
    ``progress`` run in the calling task, and can be coroutine functions.

    Canceling a call shuts its connection. A change that was already sent in full may still take effect, but a
    part of a file is never stored as the file.

    :param max_threads: the number of calls that run at once; others wait. As many uploads of asynchronous content
        can run in addition. Long polls, and calls from a callback or from such content, never wait: each gets a
        thread of its own.
    """

    def __init__(
        self,
        url: str,
        key: str,
        *,
        timeout_seconds: float = 60.0,
        patience_seconds: float = 60.0,
        tls: ssl.SSLContext | None = None,
        address: tuple[str, int] | None = None,
        max_threads: int = MAX_THREADS,
    ) -> None:
        self._client = Client(
            url, key, timeout_seconds=timeout_seconds, patience_seconds=patience_seconds, tls=tls, address=address
        )
        self._threads = Threads(max_threads)

    @classmethod
    def from_client(cls, client: Client, *, max_threads: int = MAX_THREADS) -> Self:
        """Wrap a blocking client, such as one from :func:`connect`. The two share their connections."""
        self = cls.__new__(cls)
        self._client, self._threads = client, Threads(max_threads)
        return self

    def _sharing_threads(self, client: Client) -> Self:
        """Wrap a blocking client so that it runs in the threads of this one."""
        other = copy.copy(self)
        other._client = client
        return other

    @property
    def url(self) -> str:
        """The server's base URL."""
        return self._client.url

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the idle connections and end the idle threads. Running calls continue."""
        self._threads.close()
        self._client.close()

    async def _call(self, method: Callable[..., object], arguments: dict[str, Any]) -> object:
        pool = Pool.UNLIMITED if arguments.get("wait_seconds") else Pool.REQUESTS
        for name, value in arguments.items():
            if name == "content":
                if (chunks := blocking_chunks(value)) is not None:
                    arguments[name], pool = chunks, Pool.STREAMS
            elif isinstance(value, AsyncClient):
                arguments[name] = value._client
            elif callable(value):
                arguments[name] = partial(in_task, value)
        result = await self._threads.run(partial(method, **arguments), pool)
        if isinstance(result, Download):
            return AsyncDownload(self._threads, result)
        if isinstance(result, Watch):
            return AsyncWatch(self._threads, result)
        return result
