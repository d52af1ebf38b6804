"""Collects the published names of the ``callfs`` package that is imported."""

import inspect
import tempfile
from functools import cache
from pathlib import Path

import callfs
from callfs import client
from callfs.cli import main
from callfs.config.display import revealed_value
from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import DEFAULT
from callfs.web.rest.openapi import document
from callfs.web.s3.front_end import OPERATIONS
from tests.config.support import Folder
from tests.support.published_names import Source, classes, commands
from tests.support.route_table import declared_routes, described_routes


@cache
def routes() -> dict[str, set[str]]:
    """Every method and pattern, with its headers and query parameters."""
    found: dict[tuple[str, str], set[str]] = {}
    described = document(described_routes(), "")["paths"]
    for entry in declared_routes():
        for method in entry.methods:
            parameters = described.get(entry.pattern, {}).get(method.lower(), {}).get("parameters", ())
            headers = {f"header {each['name']}" for each in parameters if each["in"] == "header"}
            found[method, entry.pattern] = headers | {f"query {each.name}" for each in entry.parameters}
    return {f"{method} {pattern}": parameters for (method, pattern), parameters in found.items()}


def s3_operations():
    """Return the query parameters of every S3 operation, by its name and the request that selects it."""
    return {
        f"{each.name} {each.method} {each.target.name.lower()} {each.subresource}".strip(): each.parameters - {""}
        for each in OPERATIONS.all.values()
    }


def choices(value_type):
    """Return the values that a setting allows, if it is an enumeration or wraps one."""
    for each in (value_type, *vars(value_type).values()):
        if type(each).__name__ == "Choice":
            return each.allowed.split(", ")
    return []


def defaults():
    """Return the default of every setting that has one. ``.`` stands for the configuration's directory."""
    with tempfile.TemporaryDirectory() as directory:
        loaded = Folder(Path(directory)).load("log: {}")
    found = {}
    for key, value in loaded.config.items():
        if loaded.sources.get(key, DEFAULT) == DEFAULT and key != "auth.api_key_users":
            found[key] = revealed_value(key, value)
            if isinstance(value, Path):
                found[key] = found[key].replace(directory, ".")
    return found


def client_functions():
    """Describe the parameters of each function that ``callfs.client`` exports."""
    found = {}
    for name in client.__all__:
        if inspect.isfunction(function := getattr(client, name)):
            parameters = inspect.signature(function).parameters.values()
            named = [each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
            found[name] = {
                "positional": [each.name for each in named if each.kind != each.KEYWORD_ONLY],
                "keyword": [each.name for each in named if each.kind != each.POSITIONAL_ONLY],
                "needed": [each.name for each in named if each.default is each.empty],
            }
    return found


def all_names():
    """Return the content of ``names.json``."""
    source = Source(Path(callfs.__file__).parent)
    return {
        "metrics": source.metrics(),
        "events": source.events(),
        "configuration": {key: choices(value_type) for key, value_type in VALUE_TYPES.items()},
        "defaults": defaults(),
        "commands": commands(main),
        "routes": {route: sorted(parameters) for route, parameters in sorted(routes().items())},
        "s3": {request: sorted(parameters) for request, parameters in sorted(s3_operations().items())},
        "client": classes(client),
        "client_functions": client_functions(),
    }
