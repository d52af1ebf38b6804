"""Applies the entries of ``mutants.toml``, and compiles mutants into a copy of the source."""

import ast
from pathlib import Path

from tests.mutants import probe
from tests.mutants.rules import Mutant, functions, generate


def load(trees: dict[str, ast.Module], entries: dict) -> tuple[list[Mutant], list[Mutant], list[str]]:
    """Return the mutants to check, the exempt mutants, and a message for each stale entry."""
    mutants, exempt, stale = generate(trees), [], []

    def matched(entry, found):
        if len(found) == entry.get("count", 1):
            return found
        stale.append(f"{entry['function']}: {entry['old']!r} has {len(found)} matches; update mutants.toml")
        return []

    for entry in entries.get("exempt", ()):
        assert entry.get("reason"), f"the exemption in {entry['function']} needs a reason"
        exempt += matched(entry, [m for m in mutants if m.function == entry["function"] and entry["old"] in m.old])
    for entry in entries.get("model", ()):
        old = ast.unparse(ast.parse(entry["old"]))
        # A replacement that uses a renamed variable would be "detected" through its NameError.
        new = ast.parse(f"({entry['new']})")
        needed = _names(new, ast.Load) - _names(new, ast.Store)
        found = [
            Mutant(file, name, node, "expression", old, entry["new"], tests=entry.get("tests", "tests/model/"))
            for file, tree in trees.items()
            for name, function in functions(tree)
            if name == entry["function"] and needed <= _names(function, ast.Load)
            for node in ast.walk(function)
            if isinstance(node, ast.expr) and ast.unparse(node) == old
        ]
        mutants += matched(entry, found)
    return [each for each in mutants if each not in exempt], exempt, stale


def instrument(trees: dict[str, ast.Module], mutants: list[Mutant], copy: Path) -> None:
    """Write the modules with a switch for each mutant, numbered by its position. This changes the trees."""
    assert len(mutants) <= probe.CAPACITY
    hook = "\nimport sys\nsys.addaudithook(allow_only_loopback)\n"
    (copy / "_mutant_probe.py").write_text(Path(probe.__file__).read_text() + hook)
    switches = _Switches(mutants)
    for file in {each.file for each in mutants}:
        tree = switches.visit(trees[file])
        first = next(n for n, node in enumerate(tree.body) if not isinstance(node, ast.Expr | ast.ImportFrom))
        tree.body.insert(first, _parse("import _mutant_probe"))
        (copy / file).write_text(ast.unparse(tree))


def _names(tree: ast.AST, context: type[ast.expr_context]) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, context)}


def _parse(statement: str) -> ast.stmt:
    return ast.parse(statement).body[0]


class _Switches(ast.NodeTransformer):
    def __init__(self, mutants: list[Mutant]) -> None:
        self._at: dict[ast.AST, list[tuple[int, Mutant]]] = {}
        for number, mutant in enumerate(mutants):
            self._at.setdefault(mutant.node, []).append((number, mutant))

    def visit(self, node: ast.AST) -> ast.AST:
        is_statement = isinstance(node, ast.Expr)
        mutants = self._at.get(node.value if is_statement else node, ())
        node = self.generic_visit(node)
        for number, mutant in mutants:
            old = ast.unparse(node)
            match mutant.kind, is_statement:
                case "check", True:
                    node = _parse(f"with _mutant_probe.check({number}) as _skip: _skip or ({old})")
                case "condition", False:
                    node = _parse(f"_mutant_probe.condition({number}, ({old}), {mutant.new})").value
                case "expression", False:
                    node = _parse(f"({mutant.new}) if _mutant_probe.expression({number}) else ({old})").value
        return node
