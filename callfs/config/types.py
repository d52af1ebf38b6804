"""
The base class of value types, and the composite types: optional values, lists and maps.

A type takes a raw value from YAML or JSON, from the environment, or from a ``{file: path}`` reference. It either
returns the parsed value or reports which values are allowed.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, TypeGuard

import yaml

from callfs.config.parsers import InvalidJson, parse_json
from callfs.config.sources import (
    ConfigurationError,
    Origin,
    Problem,
    RawText,
    UnreadableFile,
    describe_value,
    reject,
)
from callfs.runtime.file_status import lexists
from callfs.runtime.variables import describe_leftover


class ValueType:
    """The parser and validator for a key's values."""

    allowed: str = ""
    secret: bool = False

    def read(self, key: str, value: object, origin: Origin) -> Any:
        """
        Parse a raw value.

        :param key: the full key, for error messages.
        :raises callfs.config.sources.ConfigurationError: the value is invalid. The error lists all problems in it.
        """
        return self.check(key, self.resolve(key, value, origin), origin)

    def resolve(self, key: str, value: object, origin: Origin) -> object:
        """Resolve a file reference and convert raw text, returning a plain value."""
        if is_file_reference(value):
            value = _content(key, value["file"], origin, self.secret)
        elif isinstance(value, RawText) and not value.from_file:
            self._reject_leftover(key, value.text, origin)
        return self.from_text(key, value, origin) if isinstance(value, RawText) else value

    def _reject_leftover(self, key: str, text: str, origin: Origin) -> None:
        """Reject a variable that has quotes around it, or whitespace that this type does not discard."""
        if describe_leftover(text, is_path=True) is None:  # the widest test, to avoid parsing every value twice
            return
        as_given = None
        with suppress(ConfigurationError):
            as_given = self.check(key, self.from_text(key, RawText(text), origin), origin)
            stripped = self.check(key, self.from_text(key, RawText(text.strip()), origin), origin)
            if as_given == stripped and describe_leftover(text.strip(), isinstance(as_given, Path)) is None:
                return
        if cause := describe_leftover(text, isinstance(as_given, Path)):
            problem = Problem(key, f"the value {cause}. {_leftover_advice(as_given)}", str(origin))
            raise ConfigurationError([problem])

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        """Convert text from the environment or a file to a plain value. By default, the text is returned as is."""
        return raw.text

    def check(self, key: str, value: object, origin: Origin) -> Any:
        """Validate a plain value and return its parsed form."""
        raise NotImplementedError

    def doubt(self, text: str, default: object) -> str | None:
        """
        Say how a valid value is read if its author may have meant something else. Otherwise return ``None``.

        :param default: the setting's default, which shows the scale of its usual values.
        """
        return None

    def reject(self, key: str, value: object, origin: Origin, allowed: str | None = None) -> NoReturn:
        """Raise an error that describes the value and the allowed values."""
        reject(key, value, self.allowed if allowed is None else allowed, origin, self.secret)


def _leftover_advice(as_given: object) -> str:
    """Return the ways to remove a leftover. Merely correcting a used path would start a new, empty node."""
    with suppress(OSError, ValueError):
        if isinstance(as_given, Path) and lexists(as_given):
            quoted = yaml.safe_dump(str(as_given), default_style='"', allow_unicode=True, width=math.inf).strip()
            return (
                f"The data is in {quoted}. Before you correct the variable, stop the node and move the data so "
                "that it has the corrected path, a database together with its -wal file. To leave it there "
                f"instead, remove the variable, and give the setting the value {quoted} in the configuration file"
            )
    return (
        "If the node has never run with this value, correct the variable. To keep the value exactly, remove the "
        "variable, and write the value in double quotes in the configuration file. There, a path must be "
        "absolute, and each double quote or backslash in the value needs a backslash before it"
    )


def is_file_reference(value: object) -> TypeGuard[dict[str, str | RawText]]:
    """Return whether a value has the form ``{file: path}``."""
    return isinstance(value, dict) and value.keys() == {"file"} and isinstance(value["file"], str | RawText)


def _content(key: str, path: str | RawText, origin: Origin, secret: bool) -> RawText:
    name = path.text if isinstance(path, RawText) else path
    if isinstance(path, RawText) and (cause := describe_leftover(name, is_path=True)):
        raise ConfigurationError([Problem(key, f"the path of its file {cause}: correct the variable", str(origin))])
    # Someone may have entered the secret itself instead of the path of its file.
    shown = "its file" if secret and "/" not in name else f"the file {describe_value(name)[5:]}"
    try:
        return RawText(origin.read_text(origin.base / name), from_file=True)
    except (UnreadableFile, ValueError) as error:
        raise ConfigurationError([Problem(key, f"{shown} can't be read: {error}", str(origin))]) from None


class Optional(ValueType):
    """A value of another type that may also be null or empty text."""

    def __init__(self, kind: ValueType, empty_value: Any = None) -> None:
        """
        Wrap the type ``kind``.

        :param empty_value: the parsed value for null or empty text.
        """
        self.kind = kind
        self._empty_value = empty_value
        self.allowed = f"{kind.allowed}; or nothing"
        self.secret = kind.secret

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        return self.kind.from_text(key, raw, origin) if raw.text else None

    def check(self, key: str, value: object, origin: Origin) -> Any:
        return self._empty_value if value is None or value == "" else self.kind.check(key, value, origin)

    def doubt(self, text: str, default: object) -> str | None:
        return self.kind.doubt(text, default)


class ListOf(ValueType):
    """A list of values of one type, a tuple when parsed."""

    def __init__(self, item: ValueType) -> None:
        self.item = item
        self.secret = item.secret
        self.allowed = f"a list, each entry {item.allowed}"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        text = raw.text.strip()
        if text.startswith("["):
            return _json(key, text, origin, self.allowed)
        lines = [line for line in text.splitlines() if line.strip()] if raw.from_file else [text] * bool(text)
        # A secret may contain commas, so they separate secrets only if line breaks don't.
        parts = lines if self.secret and len(lines) > 1 else [part for line in lines for part in line.split(",")]
        return [RawText(part.strip(), raw.from_file) for part in parts]

    def check(self, key: str, value: object, origin: Origin) -> tuple[Any, ...]:
        if value is None:
            return ()
        if not isinstance(value, list):
            self.reject(key, value, origin)
        return tuple(_read_all(partial(self._read_item, key, i, entry, origin) for i, entry in enumerate(value)))

    def _read_item(self, key: str, i: int, entry: object, origin: Origin) -> Any:
        return self.item.read(f"{key}[{i}]", entry, origin.child(i))


class OneOrMore(ListOf):
    """One value, or a list of at least one; a tuple when parsed."""

    def __init__(self, item: ValueType) -> None:
        super().__init__(item)
        self.allowed = f"{item.allowed}; or a list of these"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        if raw.from_file:
            return [RawText(line, from_file=True) for line in raw.text.splitlines() if line.strip()] or ""
        return super().from_text(key, raw, origin) or ""

    def check(self, key: str, value: object, origin: Origin) -> tuple[Any, ...]:
        if isinstance(value, list):
            return super().check(key, value, origin) if value else self.reject(key, "", origin)
        return (self.item.check(key, value, origin),)


class MapOf(ValueType):
    """A map of names to values of one type, a dict when parsed."""

    def __init__(self, name: ValueType, item: ValueType) -> None:
        self.name = name
        self.item = item
        self.secret = item.secret
        self.allowed = f"a map, name: {name.allowed}; value: {item.allowed}"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        text = raw.text.strip()
        return _json(key, text, origin, "a JSON object") if text else {}

    def check(self, key: str, value: object, origin: Origin) -> dict[str, Any]:
        entries = self.entries(key, value, origin)
        return dict(_read_all(partial(self.read_entry, key, n, v, origin.child(n)) for n, v in entries.items()))

    def entries(self, key: str, value: object, origin: Origin) -> dict[Any, object]:
        """Return the unparsed entries of a map."""
        if value is None:
            return {}
        if not isinstance(value, dict):
            self.reject(key, value, origin)
        return value

    def read_entry(self, key: str, name: object, value: object, origin: Origin) -> tuple[str, Any]:
        """Parse one entry, and return its name and value."""
        checked: str = self.name.check(f"{key} (a name in it)", name, origin)
        return checked, self.item.read(f"{key}.{checked}", value, origin)


def _json(key: str, text: str, origin: Origin, allowed: str) -> object:
    try:
        return parse_json(text)
    except InvalidJson as error:
        message = f"invalid JSON ({error}) given, allowed: {allowed}"
        raise ConfigurationError([Problem(key, message, str(origin))]) from None


def _read_all(parsers: Iterable[Callable[[], Any]]) -> list[Any]:
    """Call every parser and return all results, or raise one error with all of their problems."""
    results: list[Any] = []
    problems: list[Problem] = []
    for parse in parsers:
        try:
            results.append(parse())
        except ConfigurationError as error:
            problems += error.problems
    if problems:
        raise ConfigurationError(problems)
    return results
