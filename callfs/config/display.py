"""Renders the effective configuration as YAML, with secrets masked."""

import json
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any

from callfs.config.scalars import Duration, Size
from callfs.config.schema import VALUE_TYPES, Config
from callfs.config.secret import MASK, Secret
from callfs.config.sources import DEFAULT
from callfs.config.types import ListOf, Optional
from callfs.runtime.quantities import text_from_bytes, text_from_seconds

_DEFAULTS = Config()


def render_config(config: Config, sources: Mapping[str, str] | None = None) -> str:
    """
    Render the configuration as YAML that can be loaded again, except for its masked secrets.

    :param sources: the source of each key, which is appended to its value as a comment. ``None`` omits the
        comments.
    """
    return "".join(f"{line}\n" for line in _lines(config, sources))


def _lines(config: Config, sources: Mapping[str, str] | None) -> Iterator[str]:
    last = None
    for key, value in config.items():
        *groups, name = key.split(".")
        if groups != last:
            yield f"{'  ' * (len(groups) - 1)}{groups[-1]}:"  # a section's nested keys come after its own
            last = groups
        indent = "  " * len(groups)
        if isinstance(value, Mapping) and value:
            yield f"{indent}{name}:"
            for entry, content in value.items():
                yield f"{indent}  {json.dumps(entry)}: {_text(content)}{_comment(f'{key}.{entry}', sources)}"
        else:
            yield f"{indent}{name}: {_text(_with_units(key, value))}{_comment(key, sources)}"


def _comment(key: str, sources: Mapping[str, str] | None) -> str:
    if sources is None:
        return ""
    source = sources.get(key, DEFAULT)
    return f"  # {source if source.isprintable() else json.dumps(source)}"


def _with_units(key: str, value: Any) -> Any:
    """Format durations and sizes with units, as an operator would write them, and so that they are not refused."""
    kind, default = VALUE_TYPES[key], attrgetter(key)(_DEFAULTS)
    if isinstance(kind, Optional):
        kind = kind.kind
    if isinstance(kind, Duration) and value is not None:
        text = text_from_seconds(value)
        return f"{value:.0f}s" if kind.doubt(text, default) else text
    if isinstance(kind, Size) and isinstance(value, int):
        text = text_from_bytes(value)
        return f"{text}B" if kind.doubt(text, default) else text
    return value


def _text(value: Any) -> str:
    """Format a value as JSON, which is valid YAML flow style."""
    return json.dumps(_plain(value))


def revealed_value(key: str, value: Any) -> Any:
    """Return the value of a setting as it is written in a file, with secrets in plain text."""
    plain = _plain(_with_units(key, value), reveal=True)
    return [plain] if type(VALUE_TYPES[key]) is ListOf and isinstance(plain, str) else plain


def _plain(value: Any, reveal: bool = False) -> Any:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if value is None or isinstance(value, bool | int | float):
        return value
    if isinstance(value, Secret):
        return value.reveal() if reveal else MASK
    if isinstance(value, Mapping):
        return {name: _plain(entry, reveal) for name, entry in value.items()}
    if isinstance(value, tuple):
        entries = [_plain(entry, reveal) for entry in value]
        # Most people write a single secret as a plain value rather than as a list of one.
        return entries[0] if len(value) == 1 and isinstance(value[0], Secret) else entries
    return str(value)
