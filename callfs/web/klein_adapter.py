"""
The link between the HTTP server and Klein: the registration of routes, and the request that Klein renders.

Klein is written for ``twisted.web``, but needs only a small part of its request and never reads the body.
:class:`KleinRequest` provides that part. A route takes its body from the server and returns a response to it, so
both stream with back-pressure as they do without Klein.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import Context, copy_context
from functools import wraps
from typing import Any, NoReturn, Protocol

from klein import Klein
from klein.interfaces import IKleinRequest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure
from werkzeug.routing import BaseConverter, Map, Rule

from callfs.runtime.deferreds import Signal

CAPTURE = re.compile(r"\{([a-z_]+)\}")
_UNMATCHED = "-"

Serve = Callable[[Any, Any, Mapping[str, str]], Awaitable[Any]]
"""A function that serves a request, given the route's entry, its bound function and the undecoded captures."""


class Route(Protocol):
    """The part of a :class:`callfs.web.routing.RouteEntry` that Klein needs."""

    @property
    def pattern(self) -> str:
        """The URL path, with ``{name}`` for each capture."""

    @property
    def methods(self) -> tuple[str, ...]:
        """The allowed methods."""

    @property
    def name(self) -> str:
        """The name of the route's function."""


class _RawPath(BaseConverter):
    """
    A converter for the undecoded text up to the end or the pattern's suffix. It may be empty or contain slashes.
    """

    regex = ".*"
    part_isolating = False
    weight = 200


class _RawSegment(BaseConverter):
    """A converter for one undecoded, possibly empty segment."""

    regex = "[^/]*"
    part_isolating = False
    weight = 100


class _MatchingRule(Rule):
    """A rule that only matches URLs. Werkzeug would also compile two functions that build them."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        return _build_url


def _build_url(*_args: object, **_values: object) -> NoReturn:
    raise NotImplementedError("routes do not build URLs")


def register(router: Klein, entry: Route) -> None:
    """Add a route to the Klein app of its resource. It calls the resource's method ``entry.name``."""
    if entry.name in router.endpoints:
        raise ValueError(f"two routes of one resource have the name {entry.name}")

    def endpoint(resource: object, request: KleinRequest, **captures: str) -> Deferred[None]:
        # Look the function up by name, because a worker's proxy of the resource has its own.
        return Deferred.fromCoroutine(request.run(entry, getattr(resource, entry.name), captures))

    # Klein.route always creates a plain Rule. Klein splits the path after this many segments, which no route uses.
    endpoint.segment_count = 0  # type: ignore[attr-defined]
    router.endpoints[entry.name] = endpoint
    url_map = router.url_map
    url_map.converters = {**url_map.converters, "rawpath": _RawPath, "rawsegment": _RawSegment}
    url_map.merge_slashes = False
    url = CAPTURE.sub(lambda found: f"<raw{'path' if found[1] == 'path' else 'segment'}:{found[1]}>", entry.pattern)
    root = url.removesuffix("/<rawpath:path>")
    for each in [url] if root == url or "<" in root else [url, root]:
        rule = _MatchingRule(each, methods=entry.methods, endpoint=entry.name)
        rule.methods = set(entry.methods)  # without the HEAD method that Werkzeug adds to every GET rule
        url_map.add(rule)


class _MountedRule(Rule):
    """A copy of a compiled rule with another endpoint. Compiling all rules again would delay a worker by 0.1 s."""

    def __init__(self, rule: Rule, endpoint: str) -> None:
        vars(self).update(vars(rule), endpoint=endpoint)

    def bind(self, map: Map, rebind: bool = False) -> None:
        """Join a map without compiling."""
        self.map = map


def mount(routers: Iterable[Klein]) -> Klein:
    """Return an app with the routes of the resources' bound Klein apps, so that one match covers all of them."""
    app = Klein()
    app.url_map.merge_slashes = app.url_map.redirect_defaults = False
    for number, router in enumerate(routers):
        for rule in router.url_map.iter_rules():
            name = f"{number}.{rule.endpoint}"
            app.url_map.add(_MountedRule(rule, name))
            app.endpoints[name] = _delegate(router, rule.endpoint)
    return app


def _delegate(router: Klein, name: str) -> Callable[..., Any]:
    @wraps(router.endpoints[name])
    def endpoint(_instance: None, request: Any, **captures: str) -> Any:
        return router.execute_endpoint(name, request, **captures)

    return endpoint


class KleinRequest:
    """
    One request, with the attributes and methods of ``twisted.web.server.Request`` that Klein uses.

    :param method: the request method, which is case-sensitive (RFC 9110, section 9.1).
    :param raw_path: the path of the request target, still percent-encoded and read as Latin-1.
    :param serve: runs the route that Klein has matched.
    """

    def __init__(self, method: str, raw_path: str, serve: Serve) -> None:
        self.raw_method, self.raw_path = method, raw_path
        # Werkzeug would treat "get" as GET, and both "//health" and "health" as "/health".
        self.method = (method if method == method.upper() else _UNMATCHED).encode()
        is_absolute = raw_path.startswith("/") and not raw_path.startswith("//")
        self.postpath = (raw_path[1:] if is_absolute else _UNMATCHED).encode().split(b"/")
        self.prepath: list[bytes] = []
        self._serve = serve
        self._outcome: Any = None
        self._context = Context()
        self._notifications: list[Deferred[None]] = []
        self._is_disconnected = self._is_finished = False
        self._finished = Signal()

    async def render(self, resource: Any) -> Any:
        """
        Render a Klein resource, and return the result of the route or raise its error.

        Cancellation is reported to Klein as a lost connection, and Klein cancels the route. This still waits for
        the route, which may clean up or return a response that has to be released.
        """
        resource.render(self)
        while not self._is_finished:
            try:
                await self._finished.wait()
            except CancelledError:
                self._is_disconnected = True
                self._notify(Failure(ConnectionLost()))
        # Klein ran the route in a copy of this context. The response body is read in this one.
        for variable, value in self._context.items():
            variable.set(value)
        # Klein's closures form a cycle, which must not keep the bodies alive until the garbage collector runs.
        try:
            if isinstance(self._outcome, BaseException):
                raise self._outcome  # a local variable would form another cycle through the traceback
            return self._outcome
        finally:
            del self._outcome, self._serve

    async def run(self, entry: Route, function: Any, captures: Mapping[str, str]) -> None:
        """Run a route. Its errors bypass Klein, which would log those that follow a disconnect as bugs."""
        try:
            self._outcome = await self._serve(entry, function, captures)
        except Exception as error:
            self._outcome = error
        self._context = copy_context()
        if self._is_disconnected:
            self.finish()  # Klein finishes only a request whose client is still connected

    def processingFailed(self, failure: Failure) -> None:
        """Record an error that an error handler of the app raised. Klein then calls :meth:`finish`."""
        self._outcome = failure.value

    def finish(self) -> None:
        """End :meth:`render`."""
        self._is_finished = True
        self._notify(None)
        self._finished.fire()

    def notifyFinish(self) -> Deferred[None]:
        """Return a Deferred that fires when the request has finished, or fails if the client disconnects first."""
        self._notifications.append(Deferred())
        return self._notifications[-1]

    def _notify(self, result: Any) -> None:
        notifications, self._notifications = self._notifications, []
        for notification in notifications:
            notification.callback(result)  # a Failure runs the errbacks

    def getRequestHostname(self) -> bytes:
        """Return no name, because no route depends on it."""
        return b""

    def getHost(self) -> None:
        """Return no address, because no route depends on it."""

    def isSecure(self) -> bool:
        """Return false, because no route depends on the scheme."""
        return False

    def __conform__(self, interface: object) -> object:
        """Stand in for the component on which Klein stores its URL mapper."""
        return self if interface is IKleinRequest else None
