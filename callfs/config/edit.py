"""Changes one value in the text of a configuration file, preserving everything else, including comments."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import yaml

from callfs.config.parsers import InvalidYaml, parse_json, parse_yaml

Value = Mapping[str, Any] | Sequence[Any] | str | bool | None


class CannotEdit(Exception):
    """The file's layout does not allow it to be edited safely."""


def with_value(text: str, is_json: bool, section: str, name: str, value: Value) -> str:
    """
    Set or remove a setting.

    :param is_json: whether ``text`` is JSON rather than YAML.
    :param value: the new value, or ``None`` to remove the setting.
    :return: the new text, with the line endings of the old.
    :raises CannotEdit: no edit has exactly this effect, for example because the setting comes from an alias.
    """
    newline, text = "\r\n" if "\r\n" in text else "\n", text.replace("\r\n", "\n")
    tree = (parse_json(text) if is_json else parse_yaml(text)[0]) or {}
    settings = {**(tree.get(section) or {}), name: value}
    if value is None:
        del settings[name]
    expected = {**tree, section: settings}
    if is_json:
        return (json.dumps(expected, indent=2, ensure_ascii=False) + "\n").replace("\n", newline)
    for changed in _attempts(text, section, name, (tree.get(section) or {}).get(name), value):
        if _parses_to(changed, expected):
            return changed.replace("\n", newline)
    raise CannotEdit(f"{section}.{name} is written in a form that cannot be edited automatically")


def _attempts(text: str, section: str, name: str, before: Any, value: Value) -> Iterator[str]:
    """Yield the edits of a YAML text that may have the right effect, starting with the least invasive."""
    lines, numbers = text.splitlines(), parse_yaml(text)[1]
    if isinstance(before, Mapping) and isinstance(value, Mapping) and before and value:
        starts = {numbers[section, name, key] - 1: key for key in before if (section, name, key) in numbers}
        yield _with_entries(lines, starts, before, value)
    inline, by_lines = _edit_inline(text, section, name, value), _replace_setting(lines, section, name, value)
    yield from (by_lines, *inline) if isinstance(value, Mapping) else (*inline, by_lines)


def _edit_inline(text: str, section: str, name: str, value: Value) -> Iterator[str]:
    """Yield the edit within a line, if the setting has a value in one line or belongs in a flow mapping."""
    node, new = yaml.compose(text, yaml.SafeLoader), value
    for depth, key in enumerate((section, name)):
        if not isinstance(node, yaml.MappingNode):
            return
        keys = [each.value for each, _ in node.value]
        if key not in keys:
            if node.flow_style and value is not None:
                start, new = text.index("{", node.start_mark.index) + 1, value if depth else {name: value}
                yield f"{text[:start]}{_json(key)}: {_json(new)}{', ' * bool(keys)}{text[start:]}"
            return
        mapping, index = node, keys.index(key)
        node = mapping.value[index][1]
    assert node is not None
    start, end = node.start_mark.index, node.end_mark.index
    if value is not None and "\n" not in text[start:end]:
        yield f"{text[:start]}{' ' * (start == end)}{_json(value)}{text[end:]}"
    elif mapping.flow_style and value is not None:
        yield f"{text[:start]}{_json(value)}{text[end:]}"
    elif mapping.flow_style:
        yield text[: mapping.value[index][0].start_mark.index] + re.sub(r"\A\s*, *", "", text[end:])


def _json(value: Any) -> str:
    """Return a value as JSON, which is also YAML unless it has escapes for surrogate pairs."""
    return re.sub(
        r"[\x7f-\xa0\u2000-\u206f\ufeff]", lambda c: f"\\u{ord(c[0]):04x}", json.dumps(value, ensure_ascii=False)
    )


def _parses_to(text: str, expected: Mapping[str, Any]) -> bool:
    try:
        tree = parse_yaml(text)[0]
    except InvalidYaml:
        return False
    # A section that has lost its last setting is null.
    return isinstance(tree, dict) and _without_empty(tree) == _without_empty(expected)


def _without_empty(tree: Mapping[str, Any]) -> dict[str, Any]:
    return {section: settings for section, settings in tree.items() if settings}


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
    if value is None:
        return []
    if isinstance(value, Mapping) and value:
        return [f"{indent}{name}:", *(_entry(f"{indent}  ", key, each) for key, each in value.items())]
    return [f"{indent}{name}: {_json(value)}"]


def _entry(indent: str, key: str, value: Any) -> str:
    return indent + re.sub(r'^"([A-Za-z][\w-]*)":', r"\1:", f"{_json(key)}: {_json(value)}")


def _find(lines: list[str], start: int, end: int, indent: str, name: str) -> int | None:
    pattern = re.compile(rf"{indent}([\"']?){re.escape(name)}\1 *:(\s|$)")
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
