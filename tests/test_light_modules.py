"""The modules that the light wheel runs use nothing that Python 3.14 lacks. The wheel's tests also run on it."""

import ast
import sys
from functools import cache

from callfs import cli
from tests.test_architecture import MODULES

OLDEST = (3, 14)
NEWER_BUILTINS = {"frozendict", "sentinel"}
NEWER_KEYWORDS = {"padded", "ignorechars", "canonical", "wrapcol"}
"""The options that :mod:`base64` and :mod:`binascii` got in Python 3.15."""


def imports(node, in_functions):
    """Yield the modules that a syntax tree imports at run time."""
    for child in ast.iter_child_nodes(node):
        match child:
            case ast.Import(names=names):
                yield from (each.name for each in names)
            case ast.ImportFrom(module=module, names=names):
                yield from (inner if (inner := f"{module}.{each.name}") in MODULES else module for each in names)
            case ast.If(test=ast.Name(id="TYPE_CHECKING")) | ast.expr():
                pass
            case ast.FunctionDef() | ast.AsyncFunctionDef() if not in_functions:
                pass
            case _:
                yield from imports(child, in_functions)


@cache
def tree_of(module):
    return ast.parse(MODULES[module].read_text())


@cache
def needs_the_server(module):
    """Return whether Python 3.14 would import a library of the server with a module."""
    if module not in MODULES:
        return module.partition(".")[0] not in {*sys.stdlib_module_names, "click", "fsspec"}
    return any(map(needs_the_server, imports(tree_of(module), in_functions=False)))


def light_modules():
    """Return the modules that the client and the commands for a login can reach without the server's libraries."""
    commands = cli.COMMANDS | cli.files.COMMANDS
    pending = [commands[name][0] for name in cli._PORTABLE]
    pending += ["callfs.__main__", *(each for each in MODULES if each.startswith("callfs.client"))]
    assert [each for each in pending if needs_the_server(each)] == []
    found = set()
    while pending:
        module = pending.pop()
        if module in MODULES and module not in found and not needs_the_server(module):
            found.add(module)
            pending += [module.rpartition(".")[0], *imports(tree_of(module), in_functions=True)]
    return found


def test_they_use_nothing_newer():
    problems = []
    for module in sorted(light_modules()):
        for node in ast.walk(ast.parse(MODULES[module].read_text(), module, feature_version=OLDEST)):
            if getattr(node, "id", None) in NEWER_BUILTINS or getattr(node, "is_lazy", False):
                problems.append(f"{module}:{node.lineno}")
            elif isinstance(node, ast.keyword) and node.arg in NEWER_KEYWORDS:
                problems.append(f"{module}:{node.lineno}: {node.arg}")
    assert problems == []
