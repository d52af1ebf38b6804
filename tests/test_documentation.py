"""What the manual names is there: commands with their options, metrics, error codes, pages and files."""

import ast
import re
import runpy
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import callfs
from callfs.cli import main
from callfs.web.rest.openapi import ERRORS
from tests.support import manual
from tests.support.manual import blocks
from tests.support.published_names import commands
from tests.support.route_table import described_routes

ROOT = Path(callfs.__file__).resolve().parents[1]
PAGES = [ROOT / "README.rst", ROOT / "CONTRIBUTING.rst", *sorted((ROOT / "docs").rglob("*.rst"))]
COMMANDS = commands(main)
COMMAND_LINE = re.compile(r"(?:^ {4,}|-- |\| |\$\()(?:/opt/callfs/bin/)?callfs ([a-z][^\n|#&>;)]*)", re.MULTILINE)


def blocks_that_tests_run():
    """Return the blocks that some test asks for with a call of ``block`` or ``blocks``."""
    found = set()
    for path in (ROOT / "tests").rglob("test_*.py"):
        source = path.read_text()
        if "from tests.support.manual import" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and getattr(node.func, "id", None) in ("block", "blocks"):
                arguments = [ast.literal_eval(each) for each in node.args]
                options = {each.arg: ast.literal_eval(each.value) for each in node.keywords}
                getattr(manual, node.func.id)(*arguments, **options)  # fails if the block is gone or ambiguous
                found.update(manual.select(*arguments, **options))
    return found


def test_every_block_is_run():
    """Add a new block to its page's test in ``tests/manual``. Mark output as ``.. code-block:: text``."""
    run = blocks_that_tests_run()
    found = [each for page in manual.PAGES for each in manual.select(page)]
    assert not [each for each in found if each not in run and not each.is_exempt]
    assert not [each for each in run if each.is_exempt], "remove the 'not run' comment of these blocks"


def test_the_guide_shows_the_code_of_the_example():
    sources = [
        each.read_text() for each in (manual.ROOT / "etc/example").iterdir() if each.suffix in (".py", ".js")
    ]
    excerpts = [
        *blocks("README", "files.token", language="python"),
        *blocks("application", language="python"),
        *blocks("application", "new Uppy"),
        *blocks("application", "function preview"),
    ]
    for excerpt in excerpts:
        indented = [textwrap.indent(excerpt, " " * width) for width in (0, 2, 4)]
        assert any("\n" + each in source for each in indented for source in sources), excerpt


def lines(page: Path) -> Iterator[tuple[str, list[str]]]:
    """Every command that an example of a page runs: its full name, and its options."""
    for found in COMMAND_LINE.finditer(page.read_text().replace("\\\n", " ")):
        words = shlex.split(found[1].replace("'", "").replace('"', ""))
        words = words[: words.index("--")] if "--" in words else words  # the rest belongs to another program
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
    """The reference explains each code that the API's description has."""
    guide = manual.PAGES["errors"].read_text()
    codes = {code for text in ERRORS.values() for code in re.findall(r"\b[A-Z]+(?:_[A-Z]+)+\b", text)}
    assert codes
    assert not {code for code in codes if f"``{code}``" not in guide}


def test_route_reference():
    """The generated reference has a section for every operation."""
    headings = list(runpy.run_path(str(ROOT / "docs" / "reference.py"))["routes"]())
    operations = [f"{method} {entry.pattern}" for entry in described_routes() for method in entry.methods]
    assert operations
    assert set(operations) <= set(headings)
    assert any(line.startswith("``wait`` (query)") and "maximum ``300``" in line for line in headings)
    assert any(line.startswith("- ``stop_on_error``: boolean") for line in headings)


@pytest.mark.tools
def test_build(tmp_path: Path) -> None:
    """Sphinx has nothing to complain of, in the references that the program writes neither."""
    command = [sys.executable, "-m", "sphinx", "-W", "--keep-going", "-q", "-b", "dummy", "docs", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_readme_links() -> None:
    """Each link of the README leads to a file."""
    targets = re.findall(r"<([\w./-]+)>`_", manual.PAGES["README"].read_text())
    assert targets
    assert not [target for target in targets if not (ROOT / target).is_file()]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_files(page: Path) -> None:
    """Each file of the source that a page names is there."""
    named = re.findall(
        r"``((?:docs|etc/(?:callfs|grafana|prometheus|systemd)|callfs|tests)/[\w./-]+\.\w+)``", page.read_text()
    )
    assert not [name for name in named if not (ROOT / name).exists()]


def test_page_names() -> None:
    """Tests find a page by its name alone, and Sphinx replaces a page that has the name of a generated one."""
    assert len({page.stem for page in PAGES}) == len(PAGES)
    assert not {page.stem for page in PAGES} & {"search", "genindex", "py-modindex"}
