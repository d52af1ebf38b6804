"""Drives an ``AsyncClient`` from blocking code, so that it can run the tests of ``Client``."""

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Generator
from contextlib import contextmanager


class Driver:
    """A proxy that calls an object's methods in an event loop."""

    def __init__(self, target, loop):
        self._target, self._loop = target, loop

    def __getattr__(self, name):
        method = getattr(self._target, name)
        if not callable(method):
            return method

        async def call(arguments, options):
            result = method(
                *(_chunks(each) if isinstance(each, Generator) else each for each in arguments), **options
            )
            result = await result if inspect.isawaitable(result) else result
            return Driver(result, self._loop) if isinstance(result, AsyncIterator) else result

        return lambda *args, **options: asyncio.run_coroutine_threadsafe(call(args, options), self._loop).result()

    def __enter__(self):
        self.__aenter__()
        return self

    def __exit__(self, *error):
        self.__aexit__(*error)

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None


async def _chunks(generator):
    for chunk in generator:
        yield chunk


@contextmanager
def driven(client):
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with Driver(client, loop) as driver:
            yield driver
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
