"""The oracles must not share a mistake with the code that they check."""

import ast
from pathlib import Path

import pytest


@pytest.mark.parametrize("name", ["oracle.py", "workday/oracle.py"])
def test_an_oracle_imports_nothing_of_the_project(name):
    nodes = list(ast.walk(ast.parse((Path(__file__).parent / name).read_text())))
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert not [module for module in modules if module.startswith(("callfs", "tests"))]
