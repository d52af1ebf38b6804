"""
Read the literal blocks of the README and the manual, so that tests can run them as printed.

Call :func:`block` and :func:`blocks` with literal arguments. ``tests/test_documentation.py`` finds these calls in
the source of the tests, and fails for a block that no test asks for. If a test cannot run a block, put the comment
``.. not run: REASON`` directly before its ``code-block`` directive, and try it manually when you change it.
"""

import re
import textwrap
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = {path.stem: path for path in (ROOT / "README.rst", *sorted((ROOT / "docs").rglob("*.rst")))}
"""The pages by file name, which is unique across the manual's directories."""

PLACEHOLDERS = {
    "key": r"(?<=^KEY=)\.\.\.|(?<=pass=)KEY",
    "access_key": r"AKIA\.\.\.",
    "blob": r"\bBLOB$",
}
"""The values that a reader fills in. Tests replace nothing else in a block that they run."""

_INTRODUCTION = re.compile(r"( *)(?:\.\. (?:code-block|code|sourcecode):: *(\S*)|(?! *\.\. ).*::)")


@dataclass(frozen=True)
class Block:
    """
    A literal block.

    :param language: empty after ``::``, and ``text`` or ``json`` if the block shows output.
    :param section: the title of the page's top-level section that contains the block.
    :param is_exempt: whether a ``not run`` comment precedes the block.
    """

    page: str
    line: int
    language: str
    text: str
    section: str
    is_exempt: bool


@cache
def parse(page):
    """Return all blocks of a page, in order."""
    lines = PAGES[page].read_text().splitlines()
    found, end, section = [], 0, ""
    for index, line in enumerate(lines):
        if set(line) == {"-"}:
            section = lines[index - 1]
        if index < end or not (match := _INTRODUCTION.fullmatch(line)):
            continue
        end = index + 1
        while end < len(lines) and (not lines[end] or lines[end].startswith(match[1] + " ")):
            end += 1
        text = textwrap.dedent("\n".join(lines[index + 1 : end])).strip("\n") + "\n"
        is_exempt = lines[index - 2].lstrip().startswith(".. not run: ")
        found.append(Block(page, index + 1, match[2] or "", text, section, is_exempt))
    return found


def select(page, containing="", language=None, section=None):
    """Return the blocks of a page that contain a text, except those that show output."""
    found = [each for each in parse(page) if each.language not in ("text", "json") and containing in each.text]
    return [each for each in found if language in (None, each.language) and section in (None, each.section)]


def blocks(page, containing="", language=None, section=None):
    """Return the text of every matching block."""
    found = select(page, containing, language, section)
    assert found, f"no block of {PAGES[page].name} contains {containing!r}"
    return [each.text for each in found]


def block(page, containing="", language=None, section=None):
    """Return the text of the only matching block."""
    found = blocks(page, containing, language, section)
    assert len(found) == 1, f"{len(found)} blocks of {PAGES[page].name} contain {containing!r}"
    return found[0]


def shown(page, commands):
    """Return the output that a page shows directly after a block."""
    (output,) = [each for before, each in pairwise(parse(page)) if before.text == commands]
    assert output.language == "text", f"{PAGES[page].name} shows no output after:\n{commands}"
    return output.text


def fill(text, **values):
    """Replace :data:`PLACEHOLDERS` in a block."""
    for name, value in values.items():
        text, count = re.subn(PLACEHOLDERS[name], value, text, flags=re.MULTILINE)
        assert count, f"the block has no placeholder for {name}:\n{text}"
    return text
