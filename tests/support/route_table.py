"""The routes that the source declares, found without building a node."""

import pkgutil
from importlib import import_module

from callfs import web
from callfs.web.routing import RouteEntry, route_table
from callfs.web.websocket.handshake import ENTRY


def declared_routes() -> tuple[RouteEntry, ...]:
    """Return the routes of every resource class, and the WebSocket's entry."""
    modules = [import_module(each.name) for each in pkgutil.walk_packages(web.__path__, "callfs.web.")]
    classes = {each for module in modules for each in vars(module).values() if isinstance(each, type)}
    return (*route_table(classes), ENTRY)


def described_routes() -> list[RouteEntry]:
    """Return the routes that are in the OpenAPI description."""
    return [entry for entry in declared_routes() if entry.operations]
