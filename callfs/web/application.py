"""
The Klein app of a site, which dispatches requests to the routes of all its resources.

Klein adds about half to the CPU time of a small download, so plain transfers of files and blobs take a shortcut to
the same route functions.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, NoReturn
from urllib.parse import unquote_to_bytes

import msgspec
from werkzeug import exceptions

from callfs.errors import MethodNotAllowed, NotFound
from callfs.paths import ROOT, from_url
from callfs.web.klein_adapter import CAPTURE, KleinRequest, mount
from callfs.web.messages import Request, Response
from callfs.web.query import MUTATING_METHODS, ParameterCheck
from callfs.web.routing import PATH, Access, RouteEntry, entries_of, route_table

_TRANSFER_METHODS = ("GET", "HEAD", "PUT", "POST")
NO_CAPTURES: Mapping[str, str] = frozendict()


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
        captured = NO_CAPTURES if len(self.raw) == 1 and PATH in self.raw else _non_path_captures(self.raw)
        return Target(path, directory_expected, captured)


def _non_path_captures(raw: Mapping[str, str]) -> Mapping[str, str]:
    return frozendict({name: _decode_segment(value) for name, value in raw.items() if name != PATH})


def _decode_segment(raw: str) -> str:
    """Decode a non-path segment. Invalid UTF-8 is replaced, so the route rejects it like any unknown value."""
    return unquote_to_bytes(raw.encode("latin-1")).decode("utf-8", "replace")


class Application:
    """
    The set of all resources, which dispatches requests to their routes.

    Paths are those of the request target, still percent-encoded and read as Latin-1. They are matched as is,
    without decoding, slash merging or redirects.

    :param resources: objects with a Klein app in ``router`` and routes declared with :func:`route`.
    :param extra_routes: routes that are served by something other than these resources.
    :param shortcuts: the patterns whose transfers bypass Klein, most frequent first. No other pattern may match
        their URLs.
    :ivar table: all routes of the resources.
    """

    def __init__(
        self, resources: Sequence[Any], extra_routes: Iterable[RouteEntry] = (), shortcuts: Iterable[str] = ()
    ) -> None:
        self.table = route_table(resources)
        app = mount(resource.router for resource in resources)
        app.handle_errors(exceptions.MethodNotAllowed)(self._method_not_allowed)
        app.handle_errors(exceptions.NotFound)(self._not_found)
        self._root = app.resource()
        routes = [(entry, getattr(each, name)) for each in resources for name, entry in entries_of(each).items()]
        transfers = [
            (_regex_of(each), *route) for each in shortcuts for route in routes if route[0].pattern == each
        ]
        self._shortcuts = {
            method: [each for each in transfers if method in each[1].methods] for method in _TRANSFER_METHODS
        }
        self._hints = [(_regex_of(entry.pattern), entry.hint) for entry in self.table if entry.hint]
        self._protected_patterns = tuple(entry.pattern for entry in self.table if entry.access is not Access.PUBLIC)
        self._not_found_message = _build_not_found_message(self.table)
        self._check = ParameterCheck(_parameter_owners((*self.table, *extra_routes)))

    def shortcut(self, method: str, raw_path: str) -> Match | None:
        """Return the route of a plain transfer, or ``None`` if the request needs :meth:`dispatch`."""
        for regex, entry, function in self._shortcuts.get(method, ()):
            if found := regex.fullmatch(raw_path):
                return Match(entry, function, found.groupdict(""))
        return None

    def dispatch[T](self, method: str, raw_path: str, serve: Callable[[Match], Awaitable[T]]) -> Awaitable[T]:
        """
        Let Klein match a request and run ``serve`` for its route. Cancellation propagates to ``serve``.

        :raises callfs.errors.NotFound: no route matches the path.
        :raises callfs.errors.MethodNotAllowed: no route for the path allows the method.
        """
        return KleinRequest(method, raw_path, lambda *route: serve(Match(*route))).render(self._root)

    def _not_found(self, request: Any, failure: Any) -> NoReturn:
        raise NotFound(self._not_found_message)

    def _method_not_allowed(self, request: Any, failure: Any) -> NoReturn:
        method = request.raw_method
        message = f"this URL does not support {method if len(method) <= 20 else 'this method'}"
        hint = next((f": {hint}" for regex, hint in self._hints if regex.fullmatch(request.raw_path)), "")
        raise MethodNotAllowed(message + hint, tuple(sorted(failure.value.valid_methods)))

    def check_parameters(self, entry: RouteEntry, method: str, given: Iterable[str], mutates: bool = False) -> None:
        """
        Reject an unknown query parameter in a mutating request. Read-only requests ignore such parameters.

        :param given: the names of the request's query parameters.
        :param mutates: whether the request is mutating even though its method is safe.
        :raises callfs.errors.BadRequest: see :class:`callfs.web.query.ParameterCheck`.
        """
        if mutates or (method in MUTATING_METHODS and not entry.is_read):
            self._check.reject_unknown(entry.parameters, given, entry.body is not None)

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
            owners.setdefault(parameter.name, []).append(f"{method} {entry.pattern}")
    return owners


def is_served_before_ready(raw_path: str) -> bool:
    """
    Return whether the URL is served while the daemon is still starting.

    A node must be able to join a metadata cluster and report its health before it has any metadata.
    """
    return any(_is_below(raw_path, each) for each in ("/health", "/v1/internal/raft", "/v1/internal/notifications"))


def _is_below(raw_path: str, prefix: str) -> bool:
    return raw_path == prefix or raw_path.startswith(prefix + "/")


def _regex_of(pattern: str) -> re.Pattern[str]:
    """Return the expression for a pattern in which ``{path}`` can only be the last capture."""
    start = pattern.removesuffix(f"/{{{PATH}}}")
    return re.compile(CAPTURE.sub(r"(?P<\1>[^/]*)", start) + ("" if start == pattern else f"(?:/(?P<{PATH}>.*))?"))
