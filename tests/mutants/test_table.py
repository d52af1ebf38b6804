"""The mutants match the source and the tests. ``make mutants`` checks that the tests detect them."""

from __future__ import annotations

import ast
import re
from functools import cache
from importlib import import_module
from inspect import getmodule, isfunction

from callfs import permissions
from tests.mutants.table import REPOSITORY, load

MUTANTS = load()
RULES = "|".join(
    [name for name, value in vars(permissions).items() if isfunction(value) and getmodule(value) is permissions]
    + [name for name in vars(permissions.Access) if name.startswith("may_")]
    + [r"check_may_\w+"]
)
NEEDS_A_MUTANT = re.compile(
    rf"""
    (?<!def\ ) \b( {RULES} | f(data)?sync | sync_(directory|path|tree) | replace_durably | make_directories )\(
    | \.sync\(
    | PRAGMA\ synchronous\ =\ (?!OFF)
    """,
    re.VERBOSE,
)


@cache
def source(file):
    return (REPOSITORY / file).read_text()


def test_each_mutant_applies():
    for mutant in MUTANTS:
        assert bool(mutant.test) != bool(mutant.redundant), f"{mutant}: specify either test or redundant"
        assert mutant.old != mutant.new
        ast.parse(mutant.apply(source(mutant.file)))


def test_each_named_test_exists():
    for node_id in {mutant.test for mutant in MUTANTS if mutant.test}:
        file, *names = node_id.split("::")
        found = import_module(file.removesuffix(".py").replace("/", "."))
        for name in names:
            found = getattr(found, name, None)
        assert callable(found), f"{node_id} does not exist; update its entries in tests/mutants"


def test_each_permission_rule_and_sync_call_has_a_mutant():
    missing = []
    for path in sorted((REPOSITORY / "callfs").rglob("*.py")):
        file = str(path.relative_to(REPOSITORY))
        lines = source(file).splitlines()
        changed = set()
        for mutant in MUTANTS:
            if mutant.file == file:
                pairs = zip(lines, mutant.apply(source(file)).splitlines(), strict=False)
                changed.add(next(number for number, (old, new) in enumerate(pairs) if old != new))
        missing += [
            f"{file}:{number + 1}: {line.strip()}"
            for number, line in enumerate(lines)
            if number not in changed and NEEDS_A_MUTANT.search(line)
        ]
    assert not missing, "add a mutant for each of these lines to tests/mutants:\n" + "\n".join(missing)
