"""
What was written against a release goes on working: URLs, commands, configurations, dashboards, alarms.

``tests/data/format-1/names.json`` has the release's names; ``make_names.py`` beside it made it. New names may
come, and none of these may go.
"""

from __future__ import annotations

import importlib
import json
import pkgutil
from functools import cache
from pathlib import Path

import pytest

import callfs
from callfs import web
from callfs.cli import main
from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import Origin
from callfs.web.openapi.document import ALL_OPERATIONS
from callfs.web.routing import entries_of
from callfs.web.websocket.handshake import ENTRY
from tests.support.published_names import Source, commands

RELEASED = json.loads((Path(__file__).parent / "data" / "format-1" / "names.json").read_text())


@cache
def source() -> Source:
    """Today's modules."""
    return Source(Path(callfs.__file__).parent)


@cache
def routes() -> dict[str, set[str]]:
    """Every method and pattern, with its headers and query parameters."""
    found: dict[tuple[str, str], set[str]] = {}
    members = [
        member
        for module in pkgutil.walk_packages(web.__path__, f"{web.__name__}.")
        for member in vars(importlib.import_module(module.name)).values()
        if isinstance(member, type)
    ]
    for entry in (ENTRY, *(entry for member in members for entry in entries_of(member).values())):
        for method in entry.methods:
            operation = ALL_OPERATIONS.get((entry.pattern, method))
            headers = {f"header {each['name']}" for each in (operation.parameters if operation else ())}
            found[method, entry.pattern] = headers | {f"query {each.name}" for each in entry.parameters}
    return {f"{method} {pattern}": parameters for (method, pattern), parameters in found.items()}


def test_metrics() -> None:
    """Each metric has its name and its labels."""
    assert RELEASED["metrics"].items() <= source().metrics().items()


def test_log_events() -> None:
    """Each event that an alarm may wait for is still logged under its name."""
    assert set(RELEASED["events"]) <= set(source().events())


@pytest.mark.parametrize("key", list(RELEASED["configuration"]))
def test_configuration(key: str) -> None:
    """Each option is still there, and takes the words that it took."""
    for word in RELEASED["configuration"][key]:
        given = word.replace("empty", "")
        assert VALUE_TYPES[key].check(key, given, Origin("config.yaml", Path("/"), Path.read_text)) in (given, None)
    assert key in VALUE_TYPES


@pytest.mark.parametrize("name", list(RELEASED["commands"]))
def test_command_line(name: str) -> None:
    """Each command takes the options and arguments that it took, and asks for no others."""
    before, now = RELEASED["commands"][name], commands(main)[name]
    assert set(before["options"]) <= set(now["options"])
    assert len(before["arguments"]) <= len(now["arguments"])
    assert set(now["needed"]) <= set(before["needed"])


@pytest.mark.parametrize("name", list(RELEASED["routes"]))
def test_routes(name: str) -> None:
    """Each URL takes the methods, headers and query parameters that it took."""
    assert set(RELEASED["routes"][name]) <= routes()[name]
