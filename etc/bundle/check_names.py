"""
Fails if the installed CallFS uses a system call or constant that this Python lacks.

The bundled Python is built for an old C library, so it has fewer of them than the one that runs the tests.
"""

import ast
import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import callfs

MODULES = {"errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "stat", "termios", "time"}
OPTIONAL = {
    "runtime/portable/windows_api.py: os.O_NOINHERIT",
}
"""The uses that have a fallback, or that never run on Linux."""


def missing_names(source: str) -> Iterator[str]:
    """Yield the missing names that a module uses."""
    nodes = list(ast.walk(ast.parse(source)))
    modules = MODULES & {each.name for node in nodes if isinstance(node, ast.Import) for each in node.names}
    used = []
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.module in MODULES:
            used += [(node.module, each.name) for each in node.names]
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in modules:
            used.append((node.value.id, node.attr))
    for module, name in used:
        if not hasattr(importlib.import_module(module), name):
            yield f"{module}.{name}"


def main() -> None:
    """Check every module of the package."""
    root = Path(callfs.__file__).parent
    uses = {
        f"{path.relative_to(root)}: {name}"
        for path in root.rglob("*.py")
        for name in missing_names(path.read_text(encoding="utf-8"))
    }
    if missing := sorted(uses - OPTIONAL):
        sys.exit("\n".join(["This Python lacks:", *missing]))


if __name__ == "__main__":
    main()
