"""Changing one value in a configuration file."""

import json

import pytest

from callfs.config.edit import CannotEdit, with_value
from callfs.config.parsers import parse_yaml

KEYS = {"alice": ["new", "old"], "b@c.d": "key", "017": "key"}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# only a comment\n",
        "log:\n  level: info\n",
        "auth:\n  api_key_users: {}\n  admins: [a]\nlog: {level: info}\n",
        "auth:\n    api_key_users:  # who\n        a: x\n        # b: y\n\n    admins:\n    - a\n    - b\n",
        "auth: # here\n  admins:\n    - alice\n\nlog:\n  level: info",
        'auth:\n  "admins": [a]\n',
    ],
)
def test_yaml(text: str) -> None:
    """The value is as it should be, all others and all comments outside of it stay."""
    for name, value in (("api_key_users", KEYS), ("admins", ["alice"]), ("api_key_users", {})):
        if name in text and f'"{name}"' in text:
            continue
        changed = with_value(text, False, "auth", name, value)
        tree, before = parse_yaml(changed)[0], parse_yaml(text)[0] or {}
        assert tree.pop("auth") == {**(before.pop("auth", None) or {}), name: value}
        assert tree == before
        assert [line for line in text.splitlines() if line.startswith("#")] == [
            line for line in changed.splitlines() if line.startswith("#")
        ]


def test_notes_between_entries() -> None:
    """Of a map only the entries that are different change: notes beside the others stay."""
    text = """\
auth:
  api_key_users:   # who may come in
    # the printer: never rotate
    printer: "p"   # since May
    bob:
      - b2
      - b1
    # eve: e

    carol: c
  admins: [bob]
"""
    changed = with_value(text, False, "auth", "api_key_users", {"printer": "p", "bob": "b3", "dora": "d"})
    assert (
        changed
        == """\
auth:
  api_key_users:   # who may come in
    # the printer: never rotate
    printer: "p"   # since May
    bob: "b3"
    # eve: e

    dora: "d"
  admins: [bob]
"""
    )


def test_what_only_people_can_change() -> None:
    """An edit must not also change the settings that share an anchor."""
    with pytest.raises(CannotEdit):
        with_value("s3: &both {listen_addr: a}\nserver: *both\n", False, "server", "listen_addr", "b")


@pytest.mark.parametrize(
    ("text", "value", "expected"),
    [
        ("s:\n  k: old  # why\n", "a: #b", 's:\n  k: "a: #b"  # why\n'),
        ("s:\r\n  # note\r\n  a: 1\r\n", True, "s:\r\n  k: true\r\n  # note\r\n  a: 1\r\n"),
        ("s:\n  k:\n  a: 1\n", "é😀", 's:\n  k: "é😀"\n  a: 1\n'),
        ("'s':\n  'k':\n  - a\n  - b\nt: {}\n", ["c"], "'s':\n  k: [\"c\"]\nt: {}\n"),
        ("s:\n  k: old\n", None, "s:\n"),
        ("s: {a: 1}  # why\n", True, 's: {"k": true, a: 1}  # why\n'),
        ("s: {k: old, a: 1}\n", "new", 's: {k: "new", a: 1}\n'),
        ("s: {k: old, a: 1}\n", None, "s: {a: 1}\n"),
        ("s: {a: 1, k: old}\n", None, "s: {a: 1, }\n"),
        ("{t: {a: 1}}\n", True, '{"s": {"k": true}, t: {a: 1}}\n'),
    ],
)
def test_layouts(text, value, expected):
    assert with_value(text, False, "s", "k", value) == expected


def test_json() -> None:
    """JSON is written anew."""
    changed = with_value('{"log": {"level": "info"}}', True, "auth", "api_key_users", KEYS)
    assert json.loads(changed) == {"log": {"level": "info"}, "auth": {"api_key_users": KEYS}}
