"""The generator, on small examples. No test here reads the source of CallFS."""

import ast

import pytest

from tests.mutants.source import load


def trees(body, file="a.py"):
    checkers = "def check_owner(): raise PermissionDenied()\ndef check_name(): raise BadRequest()\n"
    return {file: ast.parse(f"async def f():\n    {body}"), "checks.py": ast.parse(checkers)}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("if not access.may_delete(): raise PermissionDenied()", {"access.may_delete()": "True"}),
        ("if key is None or a or not b: raise AuthenticationFailed()", {"a": "False", "b": "True"}),
        ("if everyone and not user.is_admin: raise PermissionDenied()", {"user.is_admin": "True"}),
        ("if a: raise BadRequest()", {}),
        ("return access.level < Level.WRITE", {"access.level < Level.WRITE": "False"}),
        ("return await find(path, Level.READ)", {"Level.READ": "Level.NONE"}),
        ("return found == blob.sha256", {"found == blob.sha256": "True"}),
        ("return name == 'sha256'", {}),
        ("await check_owner(); check_name()", {"await check_owner()": "None"}),
        ("without_admin(a); b.without_sessions()", {"without_admin(a)": "a", "b.without_sessions()": "b"}),
        ("os.fsync(fd)", {"os.fsync(fd)": "True"}),
        ("await in_thread(os.fsync, fd)", {"os.fsync": "lambda *_: True"}),
        ("run('PRAGMA synchronous = FULL')", {"'PRAGMA synchronous = FULL'": "'PRAGMA synchronous = off'"}),
    ],
)
def test_generated_mutants(body, expected):
    mutants, _, _ = load(trees(body), {})
    assert {each.old: each.new for each in mutants} == expected


def test_entries_follow_a_function_to_any_file():
    entries = {
        "exempt": [{"function": "f", "old": "fsync", "reason": "The caller syncs."}],
        "model": [{"function": "f", "old": "a+b", "new": "a"}],
    }
    (mutant,), (exempt,), stale = load(trees("os.fsync(a + b)", "moved.py"), entries)
    assert (mutant.old, exempt.old, stale) == ("a + b", "os.fsync(a + b)", [])


@pytest.mark.parametrize("body", ["pass", "os.fsync(a); os.fsync(b)"])
def test_an_exemption_must_match_once(body):
    _, exempt, stale = load(trees(body), {"exempt": [{"function": "f", "old": "fsync", "reason": "Redundant."}]})
    assert (exempt, len(stale)) == ([], 1)


def test_a_replacement_with_an_unknown_name_is_stale():
    mutants, _, stale = load(trees("return a"), {"model": [{"function": "f", "old": "a", "new": "renamed"}]})
    assert (mutants, len(stale)) == ([], 1)
