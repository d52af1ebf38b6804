"""What the manual names is there: commands with their options, metrics, error codes, pages and files."""

from __future__ import annotations

import re
import runpy
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import callfs
from callfs.cli import main
from callfs.web.openapi.document import ALL_OPERATIONS
from callfs.web.openapi.schemas import ERRORS
from tests.support.published_names import commands

ROOT = Path(callfs.__file__).resolve().parents[1]
PAGES = [ROOT / "README.rst", ROOT / "CONTRIBUTING.rst", *sorted((ROOT / "docs").glob("*.rst"))]
COMMANDS = commands(main)
COMMAND_LINE = re.compile(r"(?:^ {4,}|-- |\| |\$\()(?:/opt/callfs/bin/)?callfs ([a-z][^\n|#&>;)]*)", re.MULTILINE)


def lines(page: Path) -> Iterator[tuple[str, list[str]]]:
    """Every command that an example of a page runs: its full name, and its options."""
    for found in COMMAND_LINE.finditer(page.read_text().replace("\\\n", " ")):
        words = shlex.split(found[1].replace("'", "").replace('"', ""))
        name = f"callfs {words[0]}"
        if len(words) > 1 and f"{name} {words[1]}" in COMMANDS:
            name = f"{name} {words[1]}"
        yield name, [word.partition("=")[0] for word in words if word.startswith("--")]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_commands(page: Path) -> None:
    """Each command in an example exists, and takes the options that it is given."""
    for name, options in lines(page):
        assert name in COMMANDS, name
        assert set(options) <= {*COMMANDS[name]["options"], "--help"}, name


def test_error_codes() -> None:
    """The client's guide explains each code that the API's description has."""
    guide = (ROOT / "docs" / "api.rst").read_text()
    codes = {code for text in ERRORS.values() for code in re.findall(r"\b[A-Z]+(?:_[A-Z]+)+\b", text)}
    assert codes
    assert not {code for code in codes if f"``{code}``" not in guide}


def test_route_reference():
    """The generated reference has a section for every operation."""
    headings = list(runpy.run_path(str(ROOT / "docs" / "reference.py"))["routes"]())
    assert not [operation for operation in ALL_OPERATIONS if " ".join(reversed(operation)) not in headings]


def test_build(tmp_path: Path) -> None:
    """Sphinx has nothing to complain of, in the references that the program writes neither."""
    command = [sys.executable, "-m", "sphinx", "-W", "--keep-going", "-q", "-b", "dummy", "docs", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("page", [*PAGES, ROOT / "CHANGELOG.rst"], ids=lambda page: page.stem)
def test_width(page: Path) -> None:
    """Lines have at most 120 characters. The cells of a table go on in the next line, where the first is empty."""
    assert not [line for line in page.read_text().splitlines() if len(line) > 120]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_files(page: Path) -> None:
    """Each file of the source that a page names is there."""
    named = re.findall(
        r"``((?:docs|etc/(?:callfs|grafana|prometheus|systemd)|callfs|tests)/[\w./-]+\.\w+)``", page.read_text()
    )
    assert not [name for name in named if not (ROOT / name).exists()]
