"""Changes one value in the text of a configuration file, preserving everything else, including comments."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from callfs.config.parsers import InvalidYaml, parse_json, parse_yaml

Value = Mapping[str, Any] | Sequence[Any]


class CannotEdit(Exception):
    """The file's layout does not allow it to be edited safely."""


def with_value(text: str, is_json: bool, section: str, name: str, value: Value) -> str:
    """
    Replace the value of a setting with a map or a list.

    :param is_json: whether ``text`` is JSON rather than YAML.
    :return: the new text.
    :raises CannotEdit: the section is not written in block style.
    """
    if is_json:
        tree = parse_json(text)
        tree.setdefault(section, {})[name] = value
        return json.dumps(tree, indent=2, ensure_ascii=False) + "\n"
    tree, numbers = parse_yaml(text)
    tree = tree or {}
    before = (tree.get(section) or {}).get(name)
    expected = {**tree, section: {**(tree.get(section) or {}), name: value}}
    lines = text.splitlines()
    if isinstance(before, Mapping) and isinstance(value, Mapping) and before and value:
        starts = {numbers[section, name, key] - 1: key for key in before if (section, name, key) in numbers}
        if _parses_to(changed := _with_entries(lines, starts, before, value), expected):
            return changed
    if _parses_to(changed := _replace_setting(lines, section, name, value), expected):
        return changed
    raise CannotEdit(f"{section}.{name} is written in a form that cannot be edited automatically")


def _parses_to(text: str, expected: Mapping[str, Any]) -> bool:
    try:
        return bool(parse_yaml(text)[0] == expected)
    except InvalidYaml:
        return False


def _with_entries(
    lines: list[str], starts: Mapping[int, str], before: Mapping[str, Any], value: Mapping[str, Any]
) -> str:
    """
    Rewrite only the entries of a map that changed, so that comments between them are preserved.

    :param starts: the key of each entry, by the index of its first line.
    """
    if not starts:
        return ""
    indent = re.match(" *", lines[min(starts)])[0]  # type: ignore[index]
    changed = lines[: min(starts)]
    number = end = min(starts)
    while number < len(lines):
        key = starts.get(number)
        if key is None:
            changed.append(lines[number])
            number += 1
            continue
        after = _end(lines, number, indent)
        if key in value:
            changed += lines[number:after] if value[key] == before[key] else [_entry(indent, key, value[key])]
        number, end = after, len(changed)
    changed[end:end] = [_entry(indent, key, each) for key, each in value.items() if key not in before]
    return "\n".join(changed) + "\n"


def _replace_setting(lines: list[str], section: str, name: str, value: Value) -> str:
    start = _find(lines, 0, len(lines), "", section)
    if start is None:
        return "\n".join([*lines, f"{section}:", *_setting_lines("  ", name, value)]) + "\n"
    end = _end(lines, start, "")
    inner = next((re.match(" *", line)[0] for line in lines[start + 1 : end] if _is_entry(line)), "  ")  # type: ignore[index]
    first = _find(lines, start + 1, end, inner, name)
    if first is None:
        first = last = start + 1
    else:
        last = _end(lines, first, inner)
    return "\n".join([*lines[:first], *_setting_lines(inner, name, value), *lines[last:]]) + "\n"


def _setting_lines(indent: str, name: str, value: Value) -> list[str]:
    if isinstance(value, Mapping) and value:
        return [f"{indent}{name}:", *(_entry(f"{indent}  ", key, each) for key, each in value.items())]
    return [f"{indent}{name}: {json.dumps(value)}"]


def _entry(indent: str, key: str, value: Any) -> str:
    return indent + re.sub(r'^"([A-Za-z][\w-]*)":', r"\1:", f"{json.dumps(key)}: {json.dumps(value)}")


def _find(lines: list[str], start: int, end: int, indent: str, name: str) -> int | None:
    pattern = re.compile(rf"{indent}{re.escape(name)}:(\s|$)")
    return next((number for number in range(start, end) if pattern.match(lines[number])), None)


def _end(lines: list[str], start: int, indent: str) -> int:
    """Return the index of the line after the entry that begins at ``start``."""
    last = start
    for number in range(start + 1, len(lines)):
        line = lines[number]
        if not _is_entry(line):
            continue
        if not re.match(rf"{indent}( |- )", line):
            break
        last = number
    return last + 1


def _is_entry(line: str) -> bool:
    return bool(line.strip()) and not line.lstrip().startswith("#")
