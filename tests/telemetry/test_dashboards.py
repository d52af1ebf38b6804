"""The dashboard and the alert rules ask for what the daemon exports."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

import callfs
from tests.support.published_names import Source

ETC = Path(callfs.__file__).parents[1] / "etc"
FROM_PROMETHEUS = {"instance", "job", "le"}
MADE_WITH_A_NAME = re.compile(r'metric="(callfs_\w+)"')
"""Metrics that are declared in a table, where the source's reader doesn't look."""


def expressions() -> Iterator[str]:
    """Every question of either file."""
    rules = yaml.safe_load((ETC / "prometheus" / "callfs.rules.yaml").read_text())
    yield from (rule["expr"] for group in rules["groups"] for rule in group["rules"])
    for panel in json.loads((ETC / "grafana" / "callfs.json").read_text())["panels"]:
        yield from (target["expr"] for target in panel["targets"])


@pytest.fixture(scope="module")
def exported() -> dict[str, list[str]]:
    """The daemon's metrics with their labels."""
    package = Path(callfs.__file__).parent
    named = MADE_WITH_A_NAME.findall((package / "daemon" / "tls" / "certificate_watch.py").read_text())
    return Source(package).metrics() | {name: [] for name in named}


def test_questions(exported: dict[str, list[str]]) -> None:
    """Each metric is there, and has the labels that it is asked for by."""
    asked = list(expressions())
    assert len(asked) > 20
    for expression in asked:
        names = [re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"callfs_\w+", expression)]
        assert names
        assert set(names) <= exported.keys(), expression
        known = FROM_PROMETHEUS.union(*(exported[name] for name in names))
        grouped = re.findall(r"by \(([^)]*)\)", expression)
        labels = {label.strip() for group in grouped for label in group.split(",")}
        labels |= set(re.findall(r"(\w+)=~?\"", expression))
        assert labels <= known, expression


def test_dead_node() -> None:
    """A dead node exports nothing, so one alert must rely on Prometheus's own ``up`` series."""
    assert any(re.search(r"\bup\b\S* == 0", expression) for expression in expressions())


def test_journal_rate_limit() -> None:
    """The unit raises journald's rate limit instead of setting it to 0, which means the default in systemd 252."""
    unit = (ETC / "systemd" / "callfs.service").read_text()
    limits = dict(re.findall(r"^LogRateLimit(\w+)=(\d+)", unit, re.MULTILINE))
    assert int(limits["Burst"]) / int(limits["IntervalSec"]) >= 1_000_000
