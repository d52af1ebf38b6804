"""
Programs that follow the manual of the previous release keep working: URLs, commands, configurations and alerts.

``names.json`` in the newest sample lists the names of that release. Those that its manual does not show can change
freely: the routes between nodes, the files of the web pages, and the log events that it does not mention.
"""

import inspect
import json
import re
import subprocess
from pathlib import Path

import pytest

import callfs
from callfs import client
from callfs.cli import main
from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import Origin
from callfs.migrations.config import REMOVED
from tests.releases.names import client_functions, defaults, routes, s3_operations
from tests.support.published_names import Source, classes, commands
from tests.support.releases import PREVIOUS_RELEASE, REVISIONS

NAMES = json.loads(max(Path(__file__).parent.glob("data/*/names.json")).read_text())
NAMES["routes"] = {
    route: parameters
    for route, parameters in NAMES["routes"].items()
    if not re.search(" /(v1/internal|page)/", route)
}

WITHDRAWN = {"sftp_readers_changed"}
"""The metrics and events that the manual shows, but that are gone. The changelog has the upgrade step of each."""

CHANGED_DEFAULTS = {
    "server.max_upload_bytes",
    "backend.inline_max_size",
    "erasure.scrub_interval",
}


def released(kind):
    """Parametrize a test with every released name of one kind and its details."""
    return pytest.mark.parametrize(("name", "before"), NAMES[kind].items(), ids=NAMES[kind])


@pytest.fixture(scope="module")
def source() -> Source:
    """Today's modules."""
    return Source(Path(callfs.__file__).parent)


def test_metrics(source):
    """Each metric keeps its name and its labels."""
    promised = {name: labels for name, labels in NAMES["metrics"].items() if name not in WITHDRAWN}
    now = source.metrics()
    assert {name: now.get(name) for name in promised} == promised


@pytest.mark.tools
def test_log_events(source):
    """Each event that the manual mentions is still logged under its name."""
    command = ["git", "grep", "-hIow", r"[a-z0-9_]*", REVISIONS[PREVIOUS_RELEASE], "--", "docs", "README.rst"]
    words = set(subprocess.check_output(command, cwd=Path(__file__).parents[1], text=True).split())
    shown = words.intersection(NAMES["events"])
    assert "ready" in shown
    assert shown - WITHDRAWN - set(source.events()) == set()


@released("configuration")
def test_configuration(name, before):
    """Each setting is still accepted, with the same enumerated values."""
    for word in before:
        given = word.replace("empty", "")
        assert VALUE_TYPES[name].check(name, given, Origin("config.yaml", Path("/"), Path.read_text)) in (
            given,
            None,
        )
    assert name in VALUE_TYPES or name in REMOVED


def test_the_signatures_of_the_client_can_be_inspected():
    """Python evaluates the annotations for that, so each must name something that exists at run time."""
    for name in client.__all__:
        value = getattr(client, name)
        methods = [each for _, each in inspect.getmembers(value, inspect.isfunction)]
        for function in methods if inspect.isclass(value) else [value]:
            assert inspect.signature(function) is not None


def test_defaults():
    """A configuration that omits a setting keeps its meaning, except as the changelog says."""
    now, before = defaults(), {key: value for key, value in NAMES["defaults"].items() if key not in REMOVED}
    assert {key for key in before if now[key] != before[key]} == CHANGED_DEFAULTS


@released("commands")
def test_command_line(name, before):
    """Each command accepts the same options and arguments, and requires no new ones."""
    now = commands(main)[name]
    assert set(before["options"]) <= set(now["options"])
    assert len(before["arguments"]) <= len(now["arguments"])
    assert set(now["needed"]) <= set(before["needed"])


@released("routes")
def test_routes(name, before):
    """Each URL accepts the same methods, headers and query parameters."""
    assert set(before) <= routes()[name]


@released("s3")
def test_s3_operations(name, before):
    """Each S3 operation keeps its name in logs and metrics, and accepts the same query parameters."""
    assert set(before) <= s3_operations()[name]


@released("client")
def test_python_client(name, before):
    """Each class of ``callfs.client`` keeps its bases and attributes, and its methods accept the same calls."""
    now = classes(client)[name]
    assert set(before["bases"]) <= set(now["bases"])
    assert set(before["attributes"]) <= set(now["attributes"])
    for method, old in before["methods"].items():
        assert_accepts_same_calls(method, old, now["methods"][method])


@released("client_functions")
def test_python_client_functions(name, before):
    """Each function of ``callfs.client`` accepts the same calls."""
    assert_accepts_same_calls(name, before, client_functions()[name])


def assert_accepts_same_calls(name, old, new):
    assert new["positional"][: len(old["positional"])] == old["positional"], name
    assert set(old["keyword"]) <= set(new["keyword"]), name
    assert set(new["needed"]) <= set(old["needed"]), name
