"""Gives :class:`~callfs.client.AsyncClient` each method of the blocking client. The types are in the stub file."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

from callfs.client.aio.locks import AsyncLock
from callfs.client.aio.streams import Listing
from callfs.client.client import Client

_WITHOUT_REQUEST = ("token",)


class AsyncMethods:
    """The derived methods. The subclass provides ``_client``, ``_threads``, ``_sharing_threads`` and ``_call``."""


def _derive(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    signature = inspect.signature(method, annotation_format=Format.STRING)

    def direct(self: Any, *arguments: Any, **options: Any) -> Any:
        return getattr(self._client, name)(*arguments, **options)

    def listing(self: Any, *arguments: Any, **options: Any) -> Any:
        def items() -> Iterator[Any]:  # even creating the iterator can send a request
            yield from direct(self, *arguments, **options)

        return Listing(self._threads, items())

    async def request(self: Any, *arguments: Any, **options: Any) -> Any:
        named = signature.bind(self, *arguments, **options).arguments
        del named["self"]
        return await self._call(getattr(self._client, name), named)

    def lock(self: Any, *arguments: Any, **options: Any) -> Any:
        return AsyncLock(self._threads, direct(self, *arguments, **options), self._sharing_threads)

    if name == "lock":
        return lock
    if name in _WITHOUT_REQUEST:
        return direct
    return listing if signature.return_annotation.startswith("Iterator[") else request


for _name, _method in inspect.getmembers(Client, inspect.isfunction):
    if not _name.startswith("_") and _name != "close":
        setattr(AsyncMethods, _name, wraps(_method)(_derive(_name, _method)))
