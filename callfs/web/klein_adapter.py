"""The registration of routes with Klein."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Protocol

from klein import Klein
from werkzeug.routing import BaseConverter

CAPTURE = re.compile(r"\{([a-z_]+)\}")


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


def register(router: Klein, entry: Route, function: Callable[..., Any]) -> None:
    """Add a route to the Klein app of its resource."""
    if entry.name in router.endpoints:
        raise ValueError(f"two routes of one resource have the name {entry.name}")
    url_map = router.url_map
    url_map.converters = {**url_map.converters, "rawpath": _RawPath, "rawsegment": _RawSegment}
    url_map.merge_slashes = False
    url_map.redirect_defaults = False
    for url in _rules(entry.pattern):
        router.route(url, methods=list(entry.methods), endpoint=entry.name, merge_slashes=False)(function)
    # Remove the HEAD method that Werkzeug adds to every GET rule.
    for rule in url_map.iter_rules(entry.name):
        rule.methods = set(entry.methods)


def _rules(pattern: str) -> list[str]:
    """Translate a pattern into Werkzeug rules."""

    def converter(match: re.Match[str]) -> str:
        return f"<rawpath:{match[1]}>" if match[1] == "path" else f"<rawsegment:{match[1]}>"

    rules = [CAPTURE.sub(converter, pattern)]
    if pattern.endswith("/{path}"):
        rules.append(pattern.removesuffix("/{path}"))
    return rules
