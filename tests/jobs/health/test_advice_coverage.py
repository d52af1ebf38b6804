"""
Every finding's advice has a test in which following it ends the finding.

The advice is read from the source: each text that is passed as the next step of a finding, or that is assigned or
passed under one of the names in ``STEP_NAMES``. The tests are those that use ``follows_advice``.
"""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from callfs.jobs.health import acme, redundancy

ROOT = Path(__file__).parents[3]
STEP_NAMES = {"step", "steps", "next_step", "remedy"}
CONSTRUCTORS = {"Finding": 3, "warning": 3, "limitation": 3}
"""The position of the next step among the arguments."""
CREATES_FINDINGS = r"from callfs\.storage(\.findings import| import .*findings)|import .*unreachable_report"
TABLES = {
    acme.__name__: [step for _, step in acme._EXPLANATIONS.values()],
    redundancy.__name__: [each.next_step for each in redundancy.FILE_PROBLEMS.values()],
}
REMARKS = {
    "callfs.jobs.health.arrays": ["monitor it with"],
    "callfs.jobs.health.redundancy": ["verify the database's replication"],
    "callfs.jobs.notifications.messages": ["run callfs doctor on the server"],
}
"""Texts that belong to no problem: remarks about things that CallFS cannot see, and a message's default."""


def name_of(node):
    return getattr(node, "id", None) or getattr(node, "attr", None)


def texts_of(node, constants):
    """Return the texts that an expression can yield. Parts that are only known at run time are omitted."""
    match node:
        case ast.Constant(str(text)):
            return [text]
        case ast.Name(name) if name in constants:
            return texts_of(constants[name], constants)
        case ast.JoinedStr(parts):
            return ["".join(" ".join(texts_of(each, constants)) for each in parts)]
        case ast.IfExp(_, first, second):
            return texts_of(first, constants) + texts_of(second, constants)
        case ast.Subscript():
            return []
    return [text for each in ast.iter_child_nodes(node) for text in texts_of(each, constants)]


def advice_in(source, has_table=False):
    """Return the advice in a module. Fail if some of it cannot be found."""
    tree = ast.parse(source)
    constants = {name_of(each.targets[0]): each.value for each in tree.body if isinstance(each, ast.Assign)}
    positions, passed, assigned = dict(CONSTRUCTORS), [], []
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            parameters = [each for each in node.args.args if each.arg != "self"]
            for index, each in enumerate(parameters):
                if each.arg in STEP_NAMES and name_of(each.annotation) == "str":
                    positions[node.name] = index
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(ast.Name("steps"), "append"), [value]):
                assigned.append(value)
            case ast.Call(function, arguments, keywords):
                passed += [each.value for each in keywords if each.arg in STEP_NAMES]
                if name_of(function) in positions:
                    passed += arguments[positions[name_of(function)] :][:1]
            case ast.Assign([target], value) | ast.AugAssign(target, _, value) if name_of(target) in STEP_NAMES:
                assigned.append(value)
    for each in passed:
        is_found = texts_of(each, constants) or name_of(each) in STEP_NAMES or has_table
        assert is_found, f"cannot find the advice in {ast.unparse(each)}; name it step, or add it to TABLES"
    return {
        text for each in passed + assigned for text in texts_of(each, constants) if re.search(r"\w \w+ ?", text)
    }


@cache
def all_advice():
    found = {}
    for path in (ROOT / "callfs").rglob("*.py"):
        if re.search(CREATES_FINDINGS, source := path.read_text()):
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            texts = advice_in(source, module in TABLES).union(TABLES.get(module, ()))
            found[module] = {each for each in texts if each.strip() != "Next step:"}
    return found


@cache
def declared():
    found = [(module, piece) for module, pieces in REMARKS.items() for piece in pieces]
    for path in (ROOT / "tests").rglob("test_*.py"):
        if "@follows_advice" in (source := path.read_text()):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Call) and name_of(node.func) == "follows_advice":
                    module, *pieces = map(ast.literal_eval, node.args)
                    found += [(module, piece) for piece in pieces]
    return found


def test_all_advice_is_followed_by_a_test():
    missing = [
        f"{module}: {text}"
        for module, texts in all_advice().items()
        for text in texts
        if not any(piece in text for other, piece in declared() if other == module)
    ]
    assert not missing, "no test with follows_advice for:\n" + "\n".join(sorted(missing))


def test_no_test_follows_advice_that_is_no_longer_given():
    def is_given(module, piece):
        tree = ast.parse((ROOT / f"{module.replace('.', '/')}.py").read_text())
        return any(piece in text for text in [*all_advice().get(module, ()), *texts_of(tree, {})])

    assert [each for each in declared() if not is_given(*each)] == []


def test_new_advice_is_noticed():
    source = (
        '_A = "do a"\ndef bad(step: str): warning(c, s, "", step)\nbad(f"{_A} now" if x else "do b")\nstep = "do c"'
    )
    assert advice_in(source) == {"do a now", "do b", "do c"}
    with pytest.raises(AssertionError, match="cannot find"):
        advice_in('warning(c, s, "", advice())')
