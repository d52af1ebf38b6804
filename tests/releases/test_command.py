"""The guards of ``python -m tests.releases``."""

import sys

import pytest

import callfs
from tests.releases import __main__ as command
from tests.releases import dumps, launcher


def test_an_existing_format_is_not_overwritten(monkeypatch, capsys):
    outputs = {"rev-parse": b"f214281c", "show": b'__version__ = "0.4.0"'}
    monkeypatch.setattr(command, "git", lambda name, *_: outputs[name])
    monkeypatch.setattr(sys, "argv", ["releases", "f214281c"])
    with pytest.raises(SystemExit, match="2"):
        command.main()
    assert "format-4 exists" in capsys.readouterr().err


def test_code_from_outside_the_release_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(launcher, "__file__", str(tmp_path / "tests/releases/launcher.py"))
    with pytest.raises(SystemExit, match="not from an extracted release") as caught:
        launcher.check_origin()
    assert callfs.__path__[0] in str(caught.value)


def test_data_with_a_local_path_is_not_saved(tmp_path):
    with pytest.raises(SystemExit, match="contains"):
        dumps.save(tmp_path / "data.xz", f"made in {sys.prefix}/bin".encode())
    assert list(tmp_path.iterdir()) == []
