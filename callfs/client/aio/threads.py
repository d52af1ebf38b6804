"""Runs a blocking call in a thread, cancels it with its task, and lets it call back into that task."""

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar, copy_context
from enum import Enum
from functools import partial
from typing import Any

from callfs.client import calls

_is_in_callback = ContextVar("callfs.client.is_in_callback", default=False)


class Pool(Enum):
    """The thread pools. They are separate so that no call waits for a thread whose own wait may never end."""

    REQUESTS = "requests"
    """Calls that wait only for the server's work."""
    STREAMS = "streams"
    """Uploads that wait for an asynchronous source, which may be slow or depend on other calls."""
    UNLIMITED = "unlimited"
    """Long polls, and the calls of a source or callback, for which a thread is already waiting."""


class Threads:
    """
    The thread pools of one client. Threads start on demand.

    :param limit: the size of each limited pool.
    """

    def __init__(self, limit: int) -> None:
        if type(limit) is not int or limit < 1:
            raise ValueError(f"max_threads must be an integer of at least 1, not {limit!r}")
        self._limit = limit
        self._executors: dict[Pool, ThreadPoolExecutor] = {}
        self._lock = threading.Lock()
        """The event loops of several threads can share a client, and one of them can close it."""

    async def run[T](self, function: Callable[[], T], pool: Pool = Pool.REQUESTS) -> T:
        """Return the result of a function. A cancellation does not wait for the thread to clean up."""
        call, context = _TaskCall(), copy_context()
        context.run(calls.current.set, call)
        with self._lock:
            job = self._executor(Pool.UNLIMITED if _is_in_callback.get() else pool).submit(context.run, function)
        job.add_done_callback(lambda _: call.finish())
        try:
            await call.serve()
        except BaseException as error:
            call.cancel()
            job.cancel()
            if isinstance(error, asyncio.CancelledError):
                await call.release_files()
            raise
        return job.result()

    def close(self) -> None:
        """Let the threads end once they have finished their calls."""
        with self._lock:
            while self._executors:
                self._executors.popitem()[1].shutdown(wait=False)

    def _executor(self, pool: Pool) -> ThreadPoolExecutor:
        if pool not in self._executors:
            size = sys.maxsize if pool is Pool.UNLIMITED else self._limit
            self._executors[pool] = ThreadPoolExecutor(size, thread_name_prefix=f"callfs-{pool.value}")
        return self._executors[pool]


class _TaskCall(calls.Call):
    """A call that a task is waiting for. Meanwhile, the task runs the call's callbacks."""

    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._callbacks: asyncio.Queue[tuple[Callable[[], Any], Future[Any]] | None] = asyncio.Queue()

    async def serve(self) -> None:
        """Run callbacks until the call has finished."""
        task = asyncio.current_task()
        assert task is not None
        cancellations = task.cancelling()
        while (item := await self._callbacks.get()) is not None:
            callback, reply = item
            token = _is_in_callback.set(True)
            try:
                result = callback()
                if inspect.isawaitable(result):
                    result = await result
                # A source that swallows the cancellation and ends would otherwise publish a part of the file.
                if task.cancelling() > cancellations:
                    raise asyncio.CancelledError
                reply.set_result(result)
            except Exception as error:
                reply.set_exception(error)
            finally:
                _is_in_callback.reset(token)

    async def release_files(self) -> None:
        """Wait until the canceled call has stopped using the caller's files. That takes at most one read."""
        for end in map(asyncio.wrap_future, self.unfinished):
            while not end.done():
                with suppress(asyncio.CancelledError):  # AnyIO repeats a cancellation at every wait
                    await asyncio.shield(end)

    def ask(self, callback: Callable[[], Any]) -> Any:
        """Have the task run a callback, and wait for its result."""
        reply: Future[Any] = Future()
        with self.waiting(reply.cancel):
            self._loop.call_soon_threadsafe(self._callbacks.put_nowait, (callback, reply))
            return reply.result()

    def finish(self) -> None:
        """Make :meth:`serve` return."""
        with suppress(RuntimeError):  # the loop can close before a canceled call has cleaned up
            self._loop.call_soon_threadsafe(self._callbacks.put_nowait, None)


def in_task(function: Callable[..., Any], *arguments: object) -> Any:
    """From a thread of :meth:`Threads.run`, call a function or coroutine function in the waiting task."""
    call = calls.current.get()
    assert isinstance(call, _TaskCall)
    return call.ask(partial(function, *arguments))
