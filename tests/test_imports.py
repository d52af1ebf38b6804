"""
The imports of all tests and benchmarks resolve.

``make test`` imports only its own files, and lacks the libraries of the others, so this check reads the source.
"""

import ast
from functools import cache
from importlib.util import find_spec, resolve_name
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
OWN_PACKAGES = ("benchmarks", "callfs", "etc", "tests")
INSTALLED_LATER = {
    *("duckdb", "polars"),
    *("dask", "django", "libcloud", "minio", "moto", "numpy", "oidc_provider_mock", "pandas", "pyarrow"),
    *("marionette_driver", "storages", "upath"),
}
"""The libraries that only ``make test-system`` installs."""

DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def statements(node, is_global=True):
    """Yield each statement below a node, and whether it runs in the module's scope."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        is_skipped = field == "body" and getattr(getattr(node, "test", None), "id", "") == "TYPE_CHECKING"
        runs_globally = is_global and not is_skipped and not isinstance(node, DEFINITIONS)
        for child in getattr(node, field, ()):
            yield child, runs_globally
            if hasattr(child, "body") or isinstance(child, ast.Match):
                yield from statements(child, runs_globally)


def bound_names(statement):
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [statement.name]
        case ast.Import() | ast.ImportFrom():
            return [alias.asname or alias.name.partition(".")[0] for alias in statement.names]
        case ast.Assign(targets=targets):
            return [node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)]
        case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr()) | ast.TypeAlias(name=ast.Name(id=name)):
            return [name]
    return []


@cache
def read(path):
    """Return the global names of a file, and its import statements."""
    found = list(statements(ast.parse(path.read_bytes(), path)))
    imports = [each for each, _ in found if isinstance(each, ast.Import | ast.ImportFrom)]
    names = {name for each, is_global in found if is_global for name in bound_names(each)}
    return names, imports


@cache
def resolves(root, module, name=None):
    """Return whether a module exists and has a name. Of a library, only the top-level package is checked."""
    package = module.partition(".")[0]
    if package not in OWN_PACKAGES:
        return package in INSTALLED_LATER or find_spec(package) is not None
    place = root.joinpath(*module.split("."))
    source = next(filter(Path.is_file, (place / "__init__.py", place.with_suffix(".py"))), None)
    if name is None:
        return source is not None or any(place.glob("*.py"))
    return (source is not None and name in read(source)[0]) or resolves(root, f"{module}.{name}")


def unresolved(root, path):
    """Yield a line for each import of a file that would fail."""
    file = path.relative_to(root)
    for statement in read(path)[1]:
        for alias in statement.names:
            target = [alias.name]
            if isinstance(statement, ast.ImportFrom):
                module = "." * statement.level + (statement.module or "")
                target.insert(0, resolve_name(module, ".".join(file.parent.parts)))
            if not resolves(root, *target):
                yield f"{file}:{statement.lineno}: cannot import {'.'.join(target)}"


def test_all_imports_resolve():
    paths = {*ROOT.glob("tests/**/*.py"), *ROOT.glob("benchmarks/**/*.py")}
    paths -= set(ROOT.glob("tests/data/**/*.py"))  # these scripts ran on the code of their releases
    assert Path(__file__).resolve() in paths
    problems = [line for path in sorted(paths) for line in unresolved(ROOT, path)]
    assert not problems, "\n".join(problems)


FIXTURES = """
import os.path as paths
if TYPE_CHECKING:
    from pathlib import Path
ONE, TWO = 1, 2
def daemon():
    local = 1
"""


@pytest.mark.parametrize(
    ("source", "missing"),
    [
        ("from tests.conftest import TWO, daemon, paths; from tests import conftest; import json, moto", ""),
        ("from tests.conftest import daemon, removed", "tests.conftest.removed"),
        ("from .conftest import Path, local", "tests.conftest.Path tests.conftest.local"),
        ("def test():\n  try: pass\n  except OSError: import tests.removed", "tests.removed"),
        ("from tests.removed import daemon", "tests.removed.daemon"),
        ("import no_such_library", "no_such_library"),
    ],
)
def test_a_missing_name_is_reported(tmp_path, source, missing):
    (tmp_path / "tests/removed/__pycache__").mkdir(parents=True)
    (tmp_path / "tests/conftest.py").write_text(FIXTURES)
    (path := tmp_path / "tests/test_it.py").write_text(source)
    assert [line.split()[-1] for line in unresolved(tmp_path, path)] == missing.split()
