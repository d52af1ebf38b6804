"""Clients that are generated from the OpenAPI description with the manual's commands."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.manual import block
from tests.support.npm import node_modules

pytestmark = [pytest.mark.tools, pytest.mark.timeout(300)]

PROGRAMS = Path(__file__).parents[1] / "data" / "generated-clients"
SCRIPTS = Path(sys.executable).parent
NAMES = ["plain.bin", "a b+c&d=e.txt", "100%25 ?#;.json", "Köln 写真 {path}"]
CONTENT = bytes(range(256))


@pytest.fixture
def node(start_daemon):
    return start_daemon({"auth": {"key_secret": "a secret for the signing keys of this test"}})


@pytest.fixture
def run(node, tmp_path):
    """Return a function that runs a command beside the node's description, and fails on a warning."""
    (tmp_path / "openapi.json").write_bytes(node.client().request("GET", "/v1/openapi.json").body)
    environment = os.environ | {"PATH": f"{SCRIPTS}:{os.environ['PATH']}", "npm_config_offline": "true"}

    def run(*command):
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        output = done.stdout + done.stderr
        assert done.returncode == 0, output
        assert not [mark for mark in ("warn", "⚠") if mark in output.lower()], output

    return run


def test_python(node, run, tmp_path):
    assert (SCRIPTS / "openapi-python-client").exists(), "install the generator: pip install -e '.[test-system]'"
    run("sh", "-ec", block("routes", "openapi-python-client"))
    program = tmp_path / "call-fs-client" / "transfer.py"
    program.write_text((PROGRAMS / "transfer.py").read_text())
    run("mypy", "--strict", program, program.with_name("call_fs_client"))
    run(sys.executable, program, node.origin, node.keys["alice"], *NAMES)
    assert {node.client().content(f"/python/a/{name}") for name in NAMES} == {CONTENT}


def test_typescript(node, run, tmp_path):
    modules = tmp_path / "node_modules"
    modules.mkdir()
    (modules / ".bin").symlink_to(node_modules("7.13.0", "openapi-typescript") / ".bin")
    (modules / "openapi-fetch").symlink_to(node_modules("0.17.0", "openapi-fetch") / "openapi-fetch")
    run("sh", "-ec", block("routes", "npx openapi-typescript"))
    given = f"""
        const base = "{node.origin}", key = "{node.keys["alice"]}", names = {json.dumps(NAMES)};
        const file = new Blob([new Uint8Array({list(CONTENT)})], {{ type: "image/png" }});
    """
    program = given + block("routes", language="typescript") + (PROGRAMS / "transfer.mts").read_text()
    (tmp_path / "transfer.mts").write_text(program)
    compiler = node_modules("7.1.2", "typescript") / "typescript/bin/tsc"
    run("node", compiler, "--strict", "--module", "nodenext", "--target", "es2022", "transfer.mts")
    run("node", "transfer.mjs")
    assert {node.client().content(f"/typescript/a/{name}") for name in NAMES} == {CONTENT}
    example = node.client().get("/docs/photo.png")
    assert (example["Content-Type"], example.body) == ("image/png", CONTENT)
