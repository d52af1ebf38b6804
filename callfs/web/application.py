"""Finds the route that a request target is for, among all resources."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any
from urllib.parse import unquote_to_bytes

import msgspec
from klein import Klein
from werkzeug.exceptions import MethodNotAllowed as WerkzeugMethodNotAllowed
from werkzeug.exceptions import NotFound as WerkzeugNotFound
from werkzeug.routing import MapAdapter

from callfs.errors import MethodNotAllowed, NotFound
from callfs.paths import ROOT, from_url
from callfs.web.messages import Request, Response
from callfs.web.query import CHANGING_METHODS, ParameterCheck
from callfs.web.routing import PATH, Access, RouteEntry, entries_of, route_table

_NO_METHOD = "-"
_NOTHING: Mapping[str, str] = MappingProxyType({})

_REMEMBERED = 2048
_MAX_REMEMBERED_LENGTH = 256


class _Mounted:
    """One resource: its Klein app, bound to it, and its routes by endpoint."""

    def __init__(self, resource: Any) -> None:
        self.klein: Klein = resource.router
        self.adapter: MapAdapter = self.klein.url_map.bind("callfs")
        self.entries = entries_of(resource)
        self.options: Mapping[str, str] = getattr(resource, "options", {})
        self.functions = {name: getattr(resource, name) for name in self.entries}


class Target(msgspec.Struct, frozen=True):
    """
    What a route's pattern took out of the URL, decoded once.

    :param path: canonical; ``/`` where the pattern takes none.
    :param directory_expected: the client said "directory".
    :param captured: all besides the path, by name.
    """

    path: str
    directory_expected: bool
    captured: Mapping[str, str]


class Match:
    """
    The route that a request target is for.

    :param entry: the route.
    :param call: the route's coroutine function, bound to its resource.
    :param raw: what the pattern takes out of the URL, by name, as it stands in the request target.
    """

    def __init__(
        self, entry: RouteEntry, call: Callable[[Request], Awaitable[Response]], raw: Mapping[str, str]
    ) -> None:
        self.entry = entry
        self.call = call
        self.raw = raw
        self._target: Target | None = None

    def target(self) -> Target:
        """
        Decode what the pattern takes.

        :raises callfs.errors.InvalidPath: see :func:`callfs.paths.from_url`.
        """
        if self._target is None:
            path, directory_expected = ROOT, False
            if PATH in self.entry.captures:
                path, directory_expected = from_url(self.raw.get(PATH, "").encode("latin-1"))
            captured = _NOTHING if len(self.raw) == 1 and PATH in self.raw else _besides_path(self.raw)
            self._target = Target(path, directory_expected, captured)
        return self._target


def _besides_path(raw: Mapping[str, str]) -> Mapping[str, str]:
    return MappingProxyType({name: _decoded(value) for name, value in raw.items() if name != PATH})


def _decoded(raw: str) -> str:
    """A segment that is no path: what isn't UTF-8 in it is for its route to refuse, as anything it doesn't know."""
    return unquote_to_bytes(raw.encode("latin-1")).decode("utf-8", "replace")


class Application:
    """
    Knows all resources, and finds the route that a request is for.

    :param resources: objects with a Klein app in ``router``, whose routes :func:`route` declares; what they have in
        ``options`` are headers for answers to OPTIONS.
    :param others: what is served beside them, and by something else.
    """

    def __init__(self, resources: Iterable[object], others: Iterable[RouteEntry] = ()) -> None:
        self._resources = tuple(resources)
        self._mounted = tuple(_Mounted(resource) for resource in self._resources)
        self._by_start: dict[str, tuple[_Mounted, ...]] = {}
        for mounted in self._mounted:
            for entry in mounted.entries.values():
                start = _start(entry.pattern)
                neighbours = self._by_start.get(start, ())
                if mounted not in neighbours:
                    self._by_start[start] = (*neighbours, mounted)
        self._alone = {start: found for start in self._by_start if (found := self._only_paths(start))}
        self._recent: dict[tuple[str, str], Match] = {}
        self._guarded = tuple(entry.pattern for entry in self.table if entry.access is not Access.PUBLIC)
        self._nothing_there = _nothing_there(self.table)
        self._check = ParameterCheck(_owners((*self.table, *others)))

    @property
    def table(self) -> tuple[RouteEntry, ...]:
        """All routes."""
        return route_table(self._resources)

    def match(self, method: str, raw_path: str) -> Match:
        """
        Find the route.

        :param method: compared with case, as RFC 9110, section 9.1, has it.
        :param raw_path: the path of the request target, still percent-encoded, its bytes read as Latin-1. Nothing
            in it is decoded, merged or redirected.
        :raises callfs.errors.NotFound: no route has this path.
        :raises callfs.errors.MethodNotAllowed: none of the path's routes has this method.
        """
        match = self._recent.get((method, raw_path))
        if match is None:
            match = self._match(method, raw_path)
            # Clients come back to what they read, and seldom to what they write. A link's token isn't kept.
            is_kept = method != "PUT" and match.entry.access is not Access.PUBLIC
            if is_kept and len(raw_path) <= _MAX_REMEMBERED_LENGTH:
                if len(self._recent) >= _REMEMBERED:
                    self._recent.clear()
                self._recent[method, raw_path] = match
        return match

    def _only_paths(self, start: str) -> dict[str, tuple[RouteEntry, Any]]:
        """The routes by method, where all that begin so take a path right behind it; else none."""
        entries = [
            (entry, mounted.functions[name])
            for mounted in self._by_start[start]
            for name, entry in mounted.entries.items()
            if _start(entry.pattern) == start
        ]
        if any(entry.pattern != f"{start}/{{{PATH}}}" for entry, _ in entries):
            return {}
        return {method: (entry, function) for entry, function in entries for method in entry.methods}

    def _match(self, method: str, raw_path: str) -> Match:
        # Most requests are for files, each for another one: there is nothing to choose but the method.
        start = _start(raw_path)
        if (found := self._alone.get(start, {}).get(method)) and raw_path.startswith(start + "/"):
            return Match(*found, {PATH: raw_path[len(start) + 1 :]})
        allowed: set[str] = set()
        hint = ""
        # Werkzeug would take "get" for GET.
        wanted = method if method == method.upper() else _NO_METHOD
        for mounted in self._by_start.get(_start(raw_path), ()):
            try:
                name, raw = mounted.adapter.match(raw_path, method=wanted)
            except WerkzeugNotFound:
                continue
            except WerkzeugMethodNotAllowed as error:
                allowed.update(error.valid_methods or ())
                name, _ = mounted.adapter.match(raw_path, method=min(error.valid_methods or ()))
                hint = hint or mounted.entries[name].hint
                continue
            return Match(mounted.entries[name], mounted.functions[name], raw)
        if allowed:
            message = f"this URL doesn't know {_shown(method)}"
            raise MethodNotAllowed(f"{message}: {hint}" if hint else message, tuple(sorted(allowed)))
        raise NotFound(self._nothing_there)

    def options(self, raw_path: str) -> Mapping[str, str]:
        """What an answer to OPTIONS says of the resource that has a URL; whether there is something isn't told."""
        return {
            name: value
            for mounted in self._by_start.get(_start(raw_path), ())
            for name, value in mounted.options.items()
        }

    def check_parameters(self, entry: RouteEntry, method: str, given: Iterable[str], changes: bool = False) -> None:
        """
        Refuse a mistaken query parameter of a request that changes something; a reading one passes it over.

        :param given: the names of the parameters.
        :param changes: that it changes something, though its method doesn't say so.
        :raises callfs.errors.BadRequest: see :class:`callfs.web.query.ParameterCheck`.
        """
        if changes or method in CHANGING_METHODS:
            self._check.refuse_mistaken(entry.parameters, given)

    def required_access(self, raw_path: str) -> Access:
        """
        What is needed where no route was found, for the path or for its method: below ``/v1``, and where a route
        needs credentials, nothing at all is told without. Where no route needs any there is nothing to keep.
        """
        if not self._guarded:
            return Access.PUBLIC
        if _is_below(raw_path, "/v1/internal"):
            return Access.INTERNAL
        return Access.USER if _is_below(raw_path, "/v1") or raw_path in self._guarded else Access.PUBLIC


def _nothing_there(table: Iterable[RouteEntry]) -> str:
    """What a client is told that asks for something else."""
    patterns = {entry.pattern for entry in table}
    if len(patterns) == 1:
        return f"there is nothing here but {patterns.pop()}; the API is at another port, that of server.listen_addr"
    return "there is nothing at this URL; the paths of files begin with /v1/files/"


def _owners(table: Iterable[RouteEntry]) -> dict[str, list[str]]:
    """The parameters' names, each with the requests that take it, the changing ones first."""
    requests = [(method, entry) for entry in table for method in entry.methods if method != "HEAD"]
    requests.sort(key=lambda request: (request[0] not in CHANGING_METHODS, request[1].pattern))
    owners: dict[str, list[str]] = {}
    for method, entry in requests:
        for parameter in entry.parameters:
            owners.setdefault(parameter.name, []).append(f"{method} {entry.pattern}")
    return owners


def open_before_ready(raw_path: str) -> bool:
    """
    Whether the URL answers while the daemon is still starting.

    A node has to be able to join a metadata cluster, and to say how that is, before it has any metadata.
    """
    return _is_below(raw_path, "/health") or _is_below(raw_path, "/v1/internal/raft")


def _is_below(raw_path: str, place: str) -> bool:
    return raw_path == place or raw_path.startswith(place + "/")


def _start(path: str) -> str:
    """The first two segments, or one: what tells the resources apart. Werkzeug would skip a doubled first slash."""
    if path.startswith("//"):
        return path
    first, _, rest = path[1:].partition("/")
    return f"/{first}/{rest.partition('/')[0]}" if first == "v1" else f"/{first}"


def _shown(method: str) -> str:
    """A method as a message may repeat it."""
    return method if len(method) <= 20 else "this method"
