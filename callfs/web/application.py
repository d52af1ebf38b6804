"""Matching of request targets to routes across all resources."""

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
from callfs.web.query import MUTATING_METHODS, ParameterCheck
from callfs.web.routing import PATH, Access, RouteEntry, entries_of, route_table

_NO_METHOD = "-"
_NO_CAPTURES: Mapping[str, str] = MappingProxyType({})


class _MountedResource:
    """A resource with its bound Klein app and its routes, keyed by endpoint name."""

    def __init__(self, resource: Any) -> None:
        self.klein: Klein = resource.router
        self.adapter: MapAdapter = self.klein.url_map.bind("callfs")
        self.entries = entries_of(resource)
        self.functions = {name: getattr(resource, name) for name in self.entries}


class Target(msgspec.Struct, frozen=True):
    """
    The values that a route's pattern captured from the URL, percent-decoded exactly once.

    :param path: the canonical path, or ``/`` if the pattern captures none.
    :param directory_expected: whether the client indicated a directory (trailing slash or empty path).
    :param captured: all other captures, by name.
    """

    path: str
    directory_expected: bool
    captured: Mapping[str, str]


class Match(msgspec.Struct, frozen=True):
    """
    The route that matches a request target.

    :param entry: the matched route.
    :param call: the route's coroutine function, bound to its resource.
    :param raw: the pattern's captures by name, still percent-encoded.
    """

    entry: RouteEntry
    call: Callable[[Request], Awaitable[Response]]
    raw: Mapping[str, str]

    def target(self) -> Target:
        """
        Decode the pattern's captures.

        :raises callfs.errors.InvalidPath: see :func:`callfs.paths.from_url`.
        """
        path, directory_expected = ROOT, False
        if PATH in self.entry.captures:
            path, directory_expected = from_url(self.raw.get(PATH, "").encode("latin-1"))
        captured = _NO_CAPTURES if len(self.raw) == 1 and PATH in self.raw else _non_path_captures(self.raw)
        return Target(path, directory_expected, captured)


def _non_path_captures(raw: Mapping[str, str]) -> Mapping[str, str]:
    return MappingProxyType({name: _decode_segment(value) for name, value in raw.items() if name != PATH})


def _decode_segment(raw: str) -> str:
    """Decode a non-path segment. Invalid UTF-8 is replaced, so the route rejects it like any unknown value."""
    return unquote_to_bytes(raw.encode("latin-1")).decode("utf-8", "replace")


class Application:
    """
    The set of all resources, which matches requests to their routes.

    :param resources: objects with a Klein app in ``router`` and routes declared with :func:`route`.
    :param extra_routes: routes that are served by something other than these resources.
    """

    def __init__(self, resources: Iterable[object], extra_routes: Iterable[RouteEntry] = ()) -> None:
        self._resources = tuple(resources)
        self._mounted = tuple(_MountedResource(resource) for resource in self._resources)
        self._by_prefix: dict[str, tuple[_MountedResource, ...]] = {}
        for mounted in self._mounted:
            for entry in mounted.entries.values():
                prefix = _prefix_of(entry.pattern)
                siblings = self._by_prefix.get(prefix, ())
                if mounted not in siblings:
                    self._by_prefix[prefix] = (*siblings, mounted)
        self._fast_routes = {
            prefix: found for prefix in self._by_prefix if (found := self._path_only_routes(prefix))
        }
        self._protected_patterns = tuple(entry.pattern for entry in self.table if entry.access is not Access.PUBLIC)
        self._not_found_message = _build_not_found_message(self.table)
        self._check = ParameterCheck(_parameter_owners((*self.table, *extra_routes)))

    @property
    def table(self) -> tuple[RouteEntry, ...]:
        """All routes."""
        return route_table(self._resources)

    def match(self, method: str, raw_path: str) -> Match:
        """
        Return the route that matches a method and path.

        :param method: the request method, which is case-sensitive (RFC 9110, section 9.1).
        :param raw_path: the path of the request target, still percent-encoded and read as Latin-1. It is matched as
            is, without decoding, slash merging or redirects.
        :raises callfs.errors.NotFound: no route matches the path.
        :raises callfs.errors.MethodNotAllowed: no route for the path allows the method.
        """
        # Fast path: most requests are for files, where only the method selects the route.
        prefix = _prefix_of(raw_path)
        if (found := self._fast_routes.get(prefix, {}).get(method)) and raw_path.startswith(prefix + "/"):
            return Match(*found, {PATH: raw_path[len(prefix) + 1 :]})
        allowed: set[str] = set()
        hint = ""
        # Werkzeug would treat "get" as GET.
        match_method = method if method == method.upper() else _NO_METHOD
        for mounted in self._by_prefix.get(prefix, ()):
            try:
                name, raw = mounted.adapter.match(raw_path, method=match_method)
            except WerkzeugNotFound:
                continue
            except WerkzeugMethodNotAllowed as error:
                allowed.update(error.valid_methods or ())
                name, _ = mounted.adapter.match(raw_path, method=min(error.valid_methods or ()))
                hint = hint or mounted.entries[name].hint
                continue
            return Match(mounted.entries[name], mounted.functions[name], raw)
        if allowed:
            message = f"this URL does not support {_display_method(method)}"
            raise MethodNotAllowed(f"{message}: {hint}" if hint else message, tuple(sorted(allowed)))
        raise NotFound(self._not_found_message)

    def _path_only_routes(self, prefix: str) -> dict[str, tuple[RouteEntry, Any]]:
        """
        Return the routes under a prefix by method if they all have the form ``<prefix>/{path}``, else nothing.
        """
        entries = [
            (entry, mounted.functions[name])
            for mounted in self._by_prefix[prefix]
            for name, entry in mounted.entries.items()
            if _prefix_of(entry.pattern) == prefix
        ]
        if any(entry.pattern != f"{prefix}/{{{PATH}}}" for entry, _ in entries):
            return {}
        return {method: (entry, function) for entry, function in entries for method in entry.methods}

    def check_parameters(self, entry: RouteEntry, method: str, given: Iterable[str], mutates: bool = False) -> None:
        """
        Reject a mistaken query parameter in a mutating request. Read-only requests ignore such parameters.

        :param given: the names of the request's query parameters.
        :param mutates: whether the request is mutating even though its method is safe.
        :raises callfs.errors.BadRequest: see :class:`callfs.web.query.ParameterCheck`.
        """
        if mutates or method in MUTATING_METHODS:
            self._check.reject_mistaken(entry.parameters, given)

    def required_access(self, raw_path: str) -> Access:
        """
        Return the access level required for a request whose path or method matches no route.

        Under ``/v1``, and on the path of any protected route, unauthenticated clients must learn nothing. If the
        application has no protected routes, there is nothing to hide.
        """
        if not self._protected_patterns:
            return Access.PUBLIC
        if _is_below(raw_path, "/v1/internal"):
            return Access.INTERNAL
        return Access.USER if _is_below(raw_path, "/v1") or raw_path in self._protected_patterns else Access.PUBLIC


def _build_not_found_message(table: Iterable[RouteEntry]) -> str:
    """Return the error message for a URL that matches no route."""
    patterns = {entry.pattern for entry in table}
    if len(patterns) == 1:
        return f"this port serves only {patterns.pop()}; the API is on the port set by server.listen_addr"
    return "no resource at this URL; file paths begin with /v1/files/"


def _parameter_owners(table: Iterable[RouteEntry]) -> dict[str, list[str]]:
    """Map each parameter name to the requests that accept it, with mutating requests first."""
    requests = [(method, entry) for entry in table for method in entry.methods if method != "HEAD"]
    requests.sort(key=lambda request: (request[0] not in MUTATING_METHODS, request[1].pattern))
    owners: dict[str, list[str]] = {}
    for method, entry in requests:
        for parameter in entry.parameters:
            if parameter.is_reserved:
                owners.setdefault(parameter.name, []).append(f"{method} {entry.pattern}")
    return owners


def is_served_before_ready(raw_path: str) -> bool:
    """
    Return whether the URL is served while the daemon is still starting.

    A node must be able to join a metadata cluster and report its health before it has any metadata.
    """
    return _is_below(raw_path, "/health") or _is_below(raw_path, "/v1/internal/raft")


def _is_below(raw_path: str, prefix: str) -> bool:
    return raw_path == prefix or raw_path.startswith(prefix + "/")


def _prefix_of(path: str) -> str:
    """
    Return the prefix that identifies a resource: the first segment, or the first two under ``/v1``.

    A path that starts with two slashes is returned whole, because Werkzeug would ignore the extra slash.
    """
    if path.startswith("//"):
        return path
    first, _, rest = path[1:].partition("/")
    return f"/{first}/{rest.partition('/')[0]}" if first == "v1" else f"/{first}"


def _display_method(method: str) -> str:
    """Return a method name in a form that is safe to echo in an error message."""
    return method if len(method) <= 20 else "this method"
