"""Parses YAML and JSON strictly: duplicate keys are rejected, and errors are reported with line numbers."""

import json
import re
from collections.abc import Iterator
from typing import Any, NoReturn

import yaml

KeyPath = tuple[str | int, ...]
# Line numbers are needed down to four levels: section, key, map entry and list item.
_MAX_LINE_DEPTH = 4


_UNICODE_SPACE = re.compile(r"(?:^[ \t-]*|: *)([\u00a0\u2000-\u200b\u202f\u205f\u3000\ufeff])", re.MULTILINE)
"""A Unicode space where YAML requires an ASCII space: before a key or after its colon."""


class _Loader(yaml.SafeLoader):
    """A YAML loader without the YAML 1.1 number forms that read ``017`` as 15 and ``1:30`` as 90."""


_INTEGER, _FLOAT = "tag:yaml.org,2002:int", "tag:yaml.org,2002:float"
_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag not in (_INTEGER, _FLOAT)]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(_INTEGER, re.compile(r"[-+]?(?:0|[1-9][0-9_]*)$"), list("-+0123456789"))
_Loader.add_implicit_resolver(
    _FLOAT,
    re.compile(r"(?:[-+]?(?:[0-9][0-9_]*\.[0-9_]*|\.[0-9]+|[0-9]+(?=[eE]))(?:[eE][-+]?[0-9]+)?|[-+]?\.inf|\.nan)$"),
    list("-+.0123456789"),
)


class InvalidYaml(Exception):
    """
    The text is not valid YAML, or uses an unsupported feature.

    :param line: the 1-based line number, or 0 if it is unknown.
    """

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.line = line


def parse_yaml(text: str) -> tuple[Any, dict[KeyPath, int]]:
    """
    Parse a single YAML document. Anchors, aliases and merge keys are allowed.

    :return: the value (``None`` for empty text), and the 1-based line number of each element by its key path.
    :raises InvalidYaml: the text is not YAML, or has a duplicate key, a custom tag or a misplaced Unicode space.
    """
    if match := _UNICODE_SPACE.search(text):
        line = text.count("\n", 0, match.start(1)) + 1
        raise InvalidYaml(
            f"non-ASCII space character (U+{ord(match[1]):04X}): replace it with a regular space", line
        )
    try:
        loader = _Loader(text)
        node = loader.get_single_node()
        if node is None:
            return None, {}
        _reject_duplicate_keys(node)
        value = loader.construct_document(node)
        return value, dict(_lines(node, ()))
    except yaml.MarkedYAMLError as error:
        raise InvalidYaml(_error_message(error), _line(error.problem_mark or error.context_mark)) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise InvalidYaml(f"the character U+{ord(text[error.position]):04X} isn't allowed", line) from None
    except RecursionError:
        raise InvalidYaml("nested too deeply") from None
    except ValueError, LookupError, AttributeError:
        # A number with thousands of digits, an invalid date, or a tag such as !!bool on a value of another type.
        raise InvalidYaml("invalid number or date; if it is meant as text, put it in quotes") from None


def _error_message(error: yaml.MarkedYAMLError) -> str:
    problem = error.problem or error.context or "syntax error"
    if "'\\t'" in problem:
        return "a tab where only spaces are allowed: indent with spaces"
    if "could not determine a constructor" in problem:
        return "tags such as !name aren't allowed"
    return problem


def _line(mark: Any) -> int:
    return 0 if mark is None else mark.line + 1


def _reject_duplicate_keys(top: yaml.Node) -> None:
    """Reject duplicate keys. This runs before merge keys are resolved, so merged entries may be overridden."""
    pending, seen = [top], set()
    while pending:
        node = pending.pop()
        if id(node) in seen or not isinstance(node, yaml.CollectionNode):
            continue
        seen.add(id(node))
        if isinstance(node, yaml.MappingNode):
            _reject_duplicate_keys_in(node)
            pending += [value for _, value in node.value]
        else:
            pending += node.value


def _reject_duplicate_keys_in(node: yaml.MappingNode) -> None:
    lines: dict[tuple[str, str], int] = {}
    for key, _ in node.value:
        if not isinstance(key, yaml.ScalarNode):
            raise InvalidYaml("a key must be plain text", _line(key.start_mark))
        if first := lines.get((key.tag, key.value)):
            raise InvalidYaml(f"duplicate key {key.value!r}, first defined on line {first}", _line(key.start_mark))
        lines[key.tag, key.value] = _line(key.start_mark)


def _lines(node: yaml.Node, key_path: KeyPath) -> Iterator[tuple[KeyPath, int]]:
    """Yield each element's key path and line. Merged entries come first, so a map's own entries override them."""
    if len(key_path) >= _MAX_LINE_DEPTH:
        return
    if isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            yield (*key_path, key.value), _line(key.start_mark)
            yield from _lines(value, (*key_path, key.value))
    elif isinstance(node, yaml.SequenceNode):
        for i, value in enumerate(node.value):
            yield (*key_path, i), _line(value.start_mark)
            yield from _lines(value, (*key_path, i))


class InvalidJson(Exception):
    """The text is not valid JSON. The message gives the reason and never quotes a value."""


def parse_json(text: str) -> Any:
    """
    Parse JSON text.

    :raises InvalidJson: the text is not JSON, has a duplicate key, or is nested too deeply.
    """
    try:
        return json.loads(text, object_pairs_hook=_unique, parse_constant=_reject_constant)
    except json.JSONDecodeError as error:
        raise InvalidJson(f"{error.msg} at line {error.lineno}, column {error.colno}") from None
    except RecursionError:
        raise InvalidJson("nested too deeply") from None
    except ValueError:
        raise InvalidJson("a number with too many digits") from None


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for name, value in pairs:
        if name in result:
            raise InvalidJson(f"duplicate key {json.dumps(name)}")
        result[name] = value
    return result


def _reject_constant(name: str) -> NoReturn:
    raise InvalidJson(f"{name} is not a valid JSON number")
