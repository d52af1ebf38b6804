"""
Programs written against a release keep working: URLs, commands, configurations, dashboards and alerts.

``tests/data/format-*/names.json`` lists the names of each release. Names may be added, but never removed.
"""

import inspect
import json
from pathlib import Path

import pytest

import callfs
from callfs import client
from callfs.cli import main
from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import Origin
from tests.releases.names import client_functions, defaults, routes, s3_operations
from tests.support.published_names import Source, classes, commands

RELEASES = {
    path.parent.name: json.loads(path.read_text())
    for path in sorted(Path(__file__).parent.glob("data/*/names.json"))
}


def released(kind):
    """Parametrize a test with every released name of one kind and its details, once for all releases that agree."""
    cases = {}
    for release, names in RELEASES.items():
        for name, before in names.get(kind, {}).items():
            if (name, before) not in cases.values():
                cases[f"{release}-{name}"] = name, before
    return pytest.mark.parametrize(("name", "before"), cases.values(), ids=cases)


@pytest.fixture(scope="module")
def source() -> Source:
    """Today's modules."""
    return Source(Path(callfs.__file__).parent)


def test_metrics(source):
    """Each metric keeps its name and its labels."""
    metrics = source.metrics()
    for names in RELEASES.values():
        assert names["metrics"].items() <= metrics.items()


def test_log_events(source):
    """Each event is still logged under its name."""
    assert {event for names in RELEASES.values() for event in names["events"]} <= set(source.events())


@released("configuration")
def test_configuration(name, before):
    """Each setting still exists and accepts the same enumerated values."""
    for word in before:
        given = word.replace("empty", "")
        assert VALUE_TYPES[name].check(name, given, Origin("config.yaml", Path("/"), Path.read_text)) in (
            given,
            None,
        )
    assert name in VALUE_TYPES


def test_the_signatures_of_the_client_can_be_inspected():
    """Python evaluates the annotations for that, so each must name something that exists at run time."""
    for name in client.__all__:
        value = getattr(client, name)
        methods = [each for _, each in inspect.getmembers(value, inspect.isfunction)]
        for function in methods if inspect.isclass(value) else [value]:
            assert inspect.signature(function) is not None


def test_defaults():
    """A configuration that omits a setting keeps its meaning."""
    now = defaults()
    for release, names in RELEASES.items():
        before = names.get("defaults", {})
        assert {key: now[key] for key in before} == before, release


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
