"""The checks of the Helm chart that need no Helm. ``tests/manual/test_kubernetes.py`` has the others."""

from __future__ import annotations

import json
import re

import pytest
import yaml
from jsonschema import Draft7Validator

import callfs
from callfs.config.schema import VALUE_TYPES
from etc.dev.check_release import chart_problems
from tests.support.helm_chart import ACCEPTED, CHART, REFUSED

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
DEFAULTS = yaml.safe_load((CHART / "values.yaml").read_text())

RESERVED = re.compile(
    r"""
    (raft|ha|instance_discovery)\..* | .*listen_addr
    | server\.(protocol|external_url|cert_file|key_file|acme_.*|enable_quic|shutdown_timeout|trusted_proxies)
    | auth\.(root_user|stored_users) | s3\.buckets | metadata_store\.(type|sqlite_path|redis_(?!key_prefix).*)
    | backend\.(default_backend|localfs_root_path|internal_proxy_.*)
    | backend\.s3_(bucket_name|endpoint|region|key_prefix|labels)
    """,
    re.VERBOSE,
)
"""The settings that the chart manages, or that work in neither of its modes."""


def merged(defaults, values):
    if not isinstance(defaults, dict):
        return values
    return defaults | {name: merged(defaults.get(name), value) for name, value in values.items()}


def errors(values):
    found = Draft7Validator(SCHEMA).iter_errors(merged(DEFAULTS, values))
    return [f"{each.json_path}: {each.message}" for each in found]


def settings_in(schema):
    for name in schema["propertyNames"]["enum"]:
        if section := schema.get("properties", {}).get(name):
            yield from (f"{name}.{each}" for each in settings_in(section))
        else:
            yield name


@pytest.mark.parametrize("case", ACCEPTED)
def test_accepted(case):
    assert errors(ACCEPTED[case]) == []


@pytest.mark.parametrize(("name", "values"), REFUSED)
def test_refused(name, values):
    (error,) = errors(values)
    assert name in error


def test_schema_lists_the_settings():
    """Add a new setting to ``config`` in ``values.schema.json``, or to ``RESERVED``."""
    expected = {key for key, kind in VALUE_TYPES.items() if not kind.secret and not RESERVED.fullmatch(key)}
    assert set(settings_in(SCHEMA["properties"]["config"])) == expected


def test_version_is_that_of_the_package():
    chart = (CHART / "Chart.yaml").read_text()
    assert list(chart_problems(callfs.__version__, chart)) == []
    version, app_version = chart_problems("99.0.0.dev1", chart)
    assert "99.0.0-dev1" in version
    assert "99.0.0.dev1" in app_version
