"""Raw configuration values, their source locations, and the problems that are reported to the operator."""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn

from callfs.telemetry.redaction import MASK, Redactor


@dataclass(frozen=True)
class Problem:
    """
    A problem in a configuration.

    :param key: the full key, such as ``server.listen_addr``, or empty for the configuration as a whole.
    :param message: a description of the value and of what is allowed. It never contains a secret's value.
    :param source: where the value was set (``config.yaml, line 3``, ``environment CALLFS_LOG__LEVEL``), or empty.
    """

    key: str
    message: str
    source: str = ""

    def __str__(self) -> str:
        location = f" ({self.source})" if self.source else ""
        return f"{self.key}: {self.message}{location}" if self.key else f"{self.message}{location}"


class ConfigurationError(Exception):
    """
    The configuration is invalid.

    :param problems: all problems that were found. There is at least one.
    """

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(map(str, self.problems)))


DEFAULT = "default"
_MAX_VALUE_CHARACTERS = 60
_REDACTION = Redactor()
"""Masks the password in a URL that was given for a key that does not allow one."""


@dataclass(frozen=True)
class RawText:
    """
    Unparsed text from the environment or from a referenced file. The key's type determines how it is parsed.

    :param from_file: whether the text is a file's content. If so, secrets are split into lines, not at commas.
    """

    text: str
    from_file: bool = False


@dataclass(frozen=True)
class Origin:
    """
    The source location of a value.

    :param name: the file's path, or ``environment NAME``.
    :param base: the directory against which relative paths are resolved.
    :param read_text: reads the file of a ``{file: path}`` reference, without trailing newlines. An
        :class:`UnreadableFile` that it raises is reported as a problem.
    :param lines: the line numbers in the file, by key path.
    :param path: the key path of this value.
    """

    name: str
    base: Path
    read_text: Callable[[Path], str]
    lines: Mapping[tuple[str | int, ...], int] = field(default_factory=dict)
    path: tuple[str | int, ...] = ()

    def child(self, step: str | int) -> Origin:
        """Return the origin of an entry within this value."""
        return replace(self, path=(*self.path, step))

    def __str__(self) -> str:
        for length in range(len(self.path), -1, -1):
            if line := self.lines.get(self.path[:length]):
                return f"{self.name}, line {line}"
        return self.name


@dataclass(frozen=True)
class RawValue:
    """An unparsed value and its origin."""

    value: object
    origin: Origin


class UnreadableFile(Exception):
    """A file cannot be read. The message gives the reason but not the path."""


def reject(key: str, value: object, allowed: str, origin: Origin, secret: bool = False) -> NoReturn:
    """
    Reject a value.

    :param allowed: a description of the valid values.
    :param secret: if true, report only the value's type.
    :raises callfs.config.sources.ConfigurationError: always.
    """
    raise ConfigurationError(
        [Problem(key, f"{describe_value(value, secret)} given, allowed: {allowed}", str(origin))]
    )


def describe_value(value: object, secret: bool = False) -> str:
    """Describe a value by its type, followed by the value itself if it is a scalar and not a secret."""
    if isinstance(value, RawText):
        value = value.text
    kind = type_name(value)
    if secret or value is None or not isinstance(value, str | bool | int | float) or value == "":
        return kind
    if isinstance(value, str):
        value = _without_password(value)
    shown = _REDACTION.text(json.dumps(value)) if isinstance(value, str | bool) else _number_text(value)
    return f"{kind} {shown if len(shown) <= _MAX_VALUE_CHARACTERS else shown[:_MAX_VALUE_CHARACTERS] + '...'}"


def _without_password(text: str) -> str:
    """Mask a URL's password up to the last ``@``, because a rejected URL may contain any character."""
    scheme, slashes, rest = text.partition("://")
    login, _, host = rest.rpartition("@")
    user, colon, _ = login.partition(":")
    return f"{scheme}{slashes}{user}:{MASK}@{host}" if colon else text


def _number_text(value: int | float) -> str:
    # Python refuses to print integers with thousands of digits.
    return f"of {value.bit_length()} bits" if isinstance(value, int) and value.bit_length() > 256 else repr(value)


def type_name(value: object) -> str:
    """Return the name of a value's type in terms that an operator understands."""
    if isinstance(value, str):
        return "text" if value else "empty text"
    # bool is a subclass of int, so the order matters.
    for types, name in (
        (type(None), "nothing"),
        (bool, "a boolean"),
        ((int, float), "a number"),
        (dict, "a map"),
        (list, "a list"),
    ):
        if isinstance(value, types):
            return name
    return f"a {type(value).__name__}"
