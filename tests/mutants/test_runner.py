"""The runner, on a tiny repository."""

import json
import shutil
from pathlib import Path

import pytest

from tests.mutants.__main__ import main
from tests.mutants.probe import allow_only_loopback
from tests.mutants.worker import WorkerFailed

SOURCE = """
class PermissionDenied(Exception): pass
def check_user(name):
    if name != "alice": raise PermissionDenied()
def tested(name): check_user(name)
def untested(sha256): return sha256 == id
def broken(sha256): return sha256 == id
def unstable(sha256): return sha256 == id
"""
TESTS = """
import os, subprocess, sys
from callfs import app
def test_in_a_child():
    assert subprocess.call([sys.executable, "-S", "-c", "from callfs import app; app.tested('bob')"])
def test_without_assertion(): app.untested(0)
def test_always_fails(): assert app.broken(0) is None
def test_passes_once():
    app.unstable(0)
    os.mkdir("once")
"""


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr("tests.mutants.__main__.PYTEST_OPTIONS", ("tests/test_app.py",))
    shutil.copytree(Path(__file__).parent, tmp_path / "tests/mutants")
    (tmp_path / "callfs").mkdir()
    for name, text in {
        "callfs/__init__.py": "",
        "callfs/app.py": SOURCE,
        "tests/__init__.py": "",
        "tests/test_app.py": TESTS,
        "tests/mutants/mutants.toml": "",
        "tests/mutants/hints.json": json.dumps({"tested": ["renamed"], "deleted": ["test"]}),
    }.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_only_a_failure_that_the_mutant_causes_is_a_detection(root, capsys):
    assert main(["--workers=1"], root) == 1
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert {words[2]: words[0] for words in lines if words[1].startswith("callfs/")} == {
        "check_user:": "detected",
        "tested:": "detected",
        "untested:": "SURVIVED",
        "broken:": "UNCHECKED",
        "unstable:": "UNCHECKED",
    }


def test_stale_hints_are_repaired(root):
    assert main(["--workers=1", "app.py tested"], root) == 0
    hints = json.loads((root / "tests/mutants/hints.json").read_text())
    assert hints == {"tested": ["tests/test_app.py::test_in_a_child"]}


def test_an_import_error_stops_the_run(root):
    (root / "tests/test_app.py").write_text("import missing_module")
    with pytest.raises(WorkerFailed, match="missing_module"):
        main(["--workers=1"], root)


def test_a_name_that_selects_nothing_is_an_error(root):
    assert main(["typo"], root) == 1


def test_the_audit_hook_allows_only_loopback():
    allow_only_loopback("socket.connect", (None, ("127.0.0.2", 80)))
    with pytest.raises(OSError, match="loopback"):
        allow_only_loopback("socket.connect", (None, ("192.0.2.1", 80)))
    with pytest.raises(OSError, match="resolve"):
        allow_only_loopback("socket.getaddrinfo", ("host.invalid", 80))
