"""
Route declarations. One decorator specifies the pattern, methods, parameters and access level.

A resource is a class with its own Klein app in the class attribute ``router``::

    class FileResource:
        router = Klein()

        @route(router, "/v1/files/{path}", methods=("GET", "HEAD"))
        async def read(self, request: Request) -> Response: ...

The path is extracted from the raw request target, decoded once by
:func:`callfs.paths.from_url`, and passed to the route as :attr:`Request.path <callfs.web.messages.Request.path>`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

from klein import Klein

from callfs.web.klein_adapter import CAPTURE, register
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter

PATH = "path"

RouteFunction = Callable[[Any, Request], Coroutine[Any, Any, Response]]
F = TypeVar("F", bound=RouteFunction)


class Access(enum.Enum):
    """The credentials that a route requires."""

    USER = "user"
    """An API key or the internal secret. The front end determines how it is sent."""

    PUBLIC = "public"
    """No credentials."""

    INTERNAL = "internal"
    """Only the internal secret, sent as a bearer token."""


@dataclass(frozen=True)
class RouteEntry:
    """
    An entry in the route table.

    :param pattern: the URL path, with ``{name}`` for each capture. ``{path}`` also matches slashes.
    :param name: the name of the route's function, unique within its resource.
    :param parameters: the query parameters that the route accepts.
    :param hint: advice added to the error message when a client uses an unsupported method.
    :param long_poll: whether the route may wait for an event. Such a request is never logged as slow, and is
        canceled as soon as the client closes its side of the connection.
    """

    pattern: str
    methods: tuple[str, ...]
    access: Access
    name: str
    parameters: tuple[Parameter, ...] = ()
    hint: str = ""
    long_poll: bool = False

    @cached_property
    def captures(self) -> tuple[str, ...]:
        """The names of the pattern's captures, in order."""
        return tuple(CAPTURE.findall(self.pattern))


def route(
    router: Klein,
    pattern: str,
    *,
    methods: tuple[str, ...] = ("GET",),
    access: Access = Access.USER,
    parameters: tuple[Parameter, ...] = (),
    hint: str = "",
    long_poll: bool = False,
) -> Callable[[F], F]:
    """
    Declare a coroutine method as a route of ``router``.

    :param pattern: see :class:`RouteEntry`. It must not have a trailing slash. A pattern that ends in ``/{path}``
        also matches without that slash, and then refers to the root directory.
    :param methods: the exact set of allowed methods. HEAD is allowed only if it is listed.
    :param access: the :class:`Access` level that the caller needs. It is checked before the route is called.
    :param parameters: the query parameters that the route accepts.
    :param hint: see :class:`RouteEntry`.
    :param long_poll: see :class:`RouteEntry`.
    """
    if pattern.endswith("/") and pattern != "/":
        raise ValueError(f"a pattern must not have a trailing slash: {pattern}")

    def declare(function: F) -> F:
        entry = RouteEntry(pattern, tuple(methods), access, function.__name__, parameters, hint, long_poll)
        register(router, entry, function)
        function.route_entry = entry  # type: ignore[attr-defined]
        return function

    return declare


def entries_of(resource: object) -> dict[str, RouteEntry]:
    """Return the routes of a resource or resource class, by name."""
    owner = resource if isinstance(resource, type) else type(resource)
    members = (getattr(owner, name, None) for name in dir(owner))
    entries = (getattr(member, "route_entry", None) for member in members if callable(member))
    return {entry.name: entry for entry in entries if isinstance(entry, RouteEntry)}


def route_table(resources: Iterable[object]) -> tuple[RouteEntry, ...]:
    """Return all routes of the given resources or resource classes, sorted by pattern and methods."""
    table = [entry for resource in resources for entry in entries_of(resource).values()]
    return tuple(sorted(table, key=lambda entry: (entry.pattern, entry.methods)))
