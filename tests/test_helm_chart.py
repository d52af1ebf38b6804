"""The checks of the Helm chart that need no API server. ``tests/manual/test_kubernetes.py`` has the others."""

import json
import os
import re
import secrets
import shutil
import subprocess
import sys

import pytest
import yaml
from jsonschema import Draft7Validator

import callfs
from callfs.config.loader import load
from callfs.config.schema import GIB, MIB, VALUE_TYPES
from callfs.migrations.config import REMOVED
from etc.dev.check_release import chart_problems
from tests.support.helm_chart import ACCEPTED, CACHED, CHART, REFUSED, STATELESS

SCHEMA = json.loads((CHART / "values.schema.json").read_text())
DEFAULTS = yaml.safe_load((CHART / "values.yaml").read_text())

RESERVED = re.compile(
    r"""
    (raft|ha|instance_discovery)\..* | .*listen_addr
    | server\.(protocol|external_url|cert_file|key_file|acme_.*|enable_quic|shutdown_timeout|trusted_proxies)
    | auth\.root_user | s3\.buckets | metadata_store\.(type|sqlite_path|redis_(?!key_prefix).*)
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
        section = schema.get("properties", {}).get(name, {})
        if "propertyNames" in section:
            yield from ((f"{name}.{each}", is_deprecated) for each, is_deprecated in settings_in(section))
        else:
            yield name, section.get("deprecated", False)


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
    listed = dict(settings_in(SCHEMA["properties"]["config"]))
    assert listed.keys() == expected | REMOVED.keys()
    assert {key for key, is_deprecated in listed.items() if is_deprecated} == REMOVED.keys()


def test_version_is_that_of_the_package():
    chart = (CHART / "Chart.yaml").read_text()
    assert list(chart_problems(callfs.__version__, chart)) == []
    version, app_version = chart_problems("99.0.0.dev1", chart)
    assert "99.0.0-dev1" in version
    assert "99.0.0.dev1" in app_version


@pytest.mark.full
@pytest.mark.tools
class TestReadCache:
    @pytest.fixture(autouse=True)
    def _directory(self, tmp_path):
        self.directory = tmp_path

    def template(self, values):
        helm = shutil.which("helm", path=os.pathsep.join([f"{sys.prefix}/kubernetes/bin", *os.get_exec_path()]))
        assert helm, f"helm is missing: run 'etc/dev/require-kubernetes {sys.prefix}'"
        return subprocess.run(
            [helm, "template", "callfs", CHART, "--values", "-"],
            env={"HOME": str(self.directory)},
            input=json.dumps(values),
            capture_output=True,
            text=True,
            timeout=60,
        )

    def render(self, values):
        """Return a node's backend settings as it loads them, and the specification of its pod."""
        done = self.template(values)
        assert done.returncode == 0, done.stderr
        objects = {each["kind"]: each for each in yaml.safe_load_all(done.stdout)}
        files = {name: secrets.token_hex(16) for name in objects["Secret"]["data"]}
        files |= objects["ConfigMap"]["data"] | {"postgres-dsn": "postgresql://localhost/callfs"}
        for name, text in files.items():
            (self.directory / name).write_text(text)
        config = load(self.directory / "config.yaml", {}, self.directory).config
        return config.backend, objects["Deployment"]["spec"]["template"]["spec"]

    def test_off_by_default(self):
        backend, pod = self.render(STATELESS)
        assert backend.s3_cache_path is None
        assert pod["containers"][0]["resources"] == DEFAULTS["resources"]

    @pytest.mark.parametrize(
        ("size", "size_bytes", "limit"),
        [("10Gi", 10 * GIB, "11520Mi"), ("1.5Ti", 1536 * GIB, "1730406Mi"), ("1M", MIB, "257Mi")],
    )
    def test_volume_and_request_exceed_the_size(self, size, size_bytes, limit):
        backend, pod = self.render(STATELESS | {"readCache": {"enabled": True, "size": size}})
        (container,) = pod["containers"]
        mounts = {each["mountPath"]: each["name"] for each in container["volumeMounts"]}
        assert backend.s3_cache_size == size_bytes
        assert {"name": mounts[str(backend.s3_cache_path)], "emptyDir": {"sizeLimit": limit}} in pod["volumes"]
        assert container["resources"]["requests"] == DEFAULTS["resources"]["requests"] | {
            "ephemeral-storage": limit
        }

    def test_the_default_fits_a_pod_of_10_gib(self):
        backend, pod = self.render(CACHED)
        assert backend.s3_cache_size == 5 * GIB
        assert pod["containers"][0]["resources"]["requests"]["ephemeral-storage"] == "5888Mi"

    @pytest.mark.parametrize("kind", ["requests", "limits"])
    def test_explicit_ephemeral_storage_is_kept(self, kind):
        resources = {kind: {"ephemeral-storage": 20 * 10**9}}
        _, pod = self.render(CACHED | {"resources": resources})
        assert pod["containers"][0]["resources"] == merged(DEFAULTS["resources"], resources)

    @pytest.mark.parametrize(
        ("message", "values"),
        [
            ("needs a bucket", {"readCache": {"enabled": True}}),
            ("s3_cache_size conflicts", CACHED | {"config": {"backend": {"s3_cache_size": "1TiB"}}}),
            ("above 5888Mi", CACHED | {"resources": {"limits": {"ephemeral-storage": "6G"}}}),
        ],
    )
    def test_refused(self, message, values):
        assert message in self.template(values).stderr
