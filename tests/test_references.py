"""What docstrings refer to exists."""

import ast
import builtins
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import callfs

PACKAGE = Path(callfs.__file__).parent
REFERENCE = re.compile(r":(?:attr|class|data|exc|func|meth|mod):`~?([\w.]+)`|:raises ([\w.]+):")


def names(tree: ast.AST) -> Iterator[str]:
    """Every name that a module's code has in it, and no word of its docstrings."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name
        elif isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
        elif isinstance(node, ast.alias):
            yield from node.name.split(".")


def test_docstrings_name_what_exists() -> None:
    """The last part of each reference is a name somewhere in the code, and a path leads to a module."""
    sources = {path: path.read_text() for path in PACKAGE.rglob("*.py")}
    known = {*dir(builtins), *(path.stem for path in sources), *(path.parent.name for path in sources)}
    for source in sources.values():
        known.update(names(ast.parse(source)))
    wrong = []
    for path, source in sources.items():
        for found in REFERENCE.finditer(source):
            name = found[1] or found[2]
            *above, last = name.split(".")
            place = PACKAGE.parent.joinpath(*(part for part in above if part.islower()))
            leads_there = above[:1] != ["callfs"] or place.is_dir() or place.with_suffix(".py").is_file()
            is_ours = not above or above[0] not in sys.stdlib_module_names
            if is_ours and not (last in known and leads_there):
                wrong.append(f"{path.relative_to(PACKAGE)}: {name}")
    assert not wrong
