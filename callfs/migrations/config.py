"""
Converts configurations and key files, so that every file with which 0.7.0 served still starts a node.

A refusal would let a package upgrade stop the server. The conversions therefore happen in memory, and never rewrite
a file. A note says how to update the file, and the node logs it as a warning.

To remove a setting, add it to :data:`REMOVED`. To rename or restrict one, add a function to ``_CONVERSIONS``.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from callfs.config.scalars import Boolean, Duration, FilePath
from callfs.config.schema import MAX_RETENTION_DAYS, VALUE_TYPES, MetadataStoreConfig
from callfs.config.sources import ConfigurationError, Origin, Problem, RawText, RawValue
from callfs.config.types import ListOf, Optional, ValueType
from callfs.runtime.file_status import exists

Values = Mapping[str, RawValue]
"""The unparsed values of the file and the environment, by full key."""


class Removed(NamedTuple):
    """
    A setting that no longer exists.

    :param note: what happens instead, and what replaces the setting.
    :param is_always_on: whether it was a flag whose ``true`` is now the only behavior, and so needs no note.
    """

    note: str
    is_always_on: bool = False


_INITIAL_KEEP = "metadata_store.initial_keep"
_PERIOD = Duration(allow_zero=True, max_days=MAX_RETENTION_DAYS, is_long=True)

REMOVED = {
    _INITIAL_KEEP: Removed(
        "has been replaced by the policy of /, which takes this value at the first start unless it has its own; "
        "then remove it, and use 'callfs policy set / --keep'"
    ),
    "limits.protect_fresh_history": Removed(
        "has no effect, because a person's history always stays until it expires; remove it, and use "
        "'callfs policy set PATH --purgeable' where a full disk or quota may purge it",
        is_always_on=True,
    ),
    "server.strict_paths": Removed(
        "has no effect, because an HTTP path with a '..' segment is always refused; remove it, and let the client "
        "resolve such paths",
        is_always_on=True,
    ),
    "auth.stored_users": Removed(
        "has no effect, because 'callfs user add' always creates a stored user; remove it, and write any user who "
        "belongs in the configuration into auth.api_key_users",
        is_always_on=True,
    ),
    "auth.restrict_new_users": Removed(
        "has no effect, because new users see only their home and what is shared with them; remove it, and use "
        "'callfs grant' or 'callfs user add --unrestricted'",
        is_always_on=True,
    ),
    "integrity.strict": Removed(
        "has no effect, because a file without checksums is always verified before any of it is sent; remove it",
        is_always_on=True,
    ),
    "erasure.shard_path": Removed("has no effect, because shards are stored alongside the other blobs; remove it"),
}
"""The settings that a file or the environment may still have. The conversions see them before they are dropped."""


class Change(NamedTuple):
    """
    The conversion of one setting.

    :param value: its new value, or ``None`` to unset it.
    :param note: what was assumed, and how to update the configuration. It never contains a secret. It is empty
        if the setting asked for what now always happens.
    """

    key: str
    value: RawValue | None
    note: str


def convert_values(values: Values) -> tuple[Values, list[str]]:
    """Return the values as this version spells them, and the notes about the changes."""
    converted, notes = dict(values), []
    for conversion in _CONVERSIONS:
        for key, value, note in list(conversion(converted)):
            old = converted.pop(key, None)
            if note:
                notes.append(str(Problem(key, note, "" if old is None else str(old.origin))))
            if value is not None:
                converted[key] = value
    return converted, notes


def surviving_values(values: Values) -> dict[str, object]:
    """Return what the removed settings still determine, as parsed values of the fields that are no settings."""
    keep = _initial_keep(values)
    return {} if keep is None else {"metadata_store.default_keep": keep}


def surviving_doubts(values: Values) -> Iterator[str]:
    """Yield a warning if the source of :func:`surviving_values` may lack a unit or have the wrong one."""
    if (raw := values.get(_INITIAL_KEEP)) is not None:
        text = raw.value.text if isinstance(raw.value, RawText) else str(raw.value)
        if doubt := _PERIOD.doubt(text, MetadataStoreConfig.default_keep):
            yield f"{_INITIAL_KEEP}: {doubt}"


def _initial_keep(values: Values) -> float | None:
    if (raw := values.get(_INITIAL_KEEP)) is not None:
        with suppress(ConfigurationError):
            return float(_PERIOD.read(_INITIAL_KEEP, raw.value, raw.origin))
    return None


def _default_keep(values: Values) -> Iterator[Change]:
    """Drop the period that every generated configuration has, which needs no note."""
    if _initial_keep(values) == MetadataStoreConfig.default_keep:
        yield Change(_INITIAL_KEEP, None, "")


def _literal_directories(values: Values) -> Iterator[Change]:
    """Keep using a directory that is really named ``~`` or ``$HOME``. Early releases created it and stored data."""
    for key, raw in values.items():
        if (kind := VALUE_TYPES.get(key)) is None or not _has_paths(kind):
            continue
        with suppress(ConfigurationError):  # the parser reports it
            plain = kind.resolve(key, raw.value, raw.origin)
            is_list = isinstance(plain, list)
            entries = plain if isinstance(plain, list) else [plain]
            paths = [FilePath().resolve(key, each, raw.origin) for each in entries]
            if any(_is_literal(each, raw.origin) for each in paths):
                paths = [f"{raw.origin.base}/{each}" if _is_literal(each, raw.origin) else each for each in paths]
                note = f"is a path below {raw.origin.base}, where a directory has that name; write the full path"
                yield Change(key, RawValue(paths if is_list else paths[0], raw.origin), note)


def _has_paths(kind: ValueType) -> bool:
    match kind:
        case Optional(kind=inner) | ListOf(item=inner):
            return isinstance(inner, FilePath)
    return isinstance(kind, FilePath)


def _is_literal(path: object, origin: Origin) -> bool:
    if not isinstance(path, str) or not path.startswith(("~", "$")) or not path.isprintable():
        return False
    return exists(origin.base / Path(path).parts[0])


def _removed_settings(values: Values) -> Iterator[Change]:
    for key, removed in REMOVED.items():
        if key in values:
            is_satisfied = removed.is_always_on and _is_true(key, values[key])
            yield Change(key, None, "" if is_satisfied else removed.note)


def _is_true(key: str, raw: RawValue) -> bool:
    try:
        return bool(Boolean().read(key, raw.value, raw.origin))
    except ConfigurationError:
        return False


_CONVERSIONS: tuple[Callable[[Values], Iterator[Change]], ...] = (
    _literal_directories,
    _default_keep,
    _removed_settings,
)
"""Each one gets the result of those before it, and must leave a current configuration unchanged."""


def convert_encoding(content: bytes) -> bytes:
    """Return the content of a text file in UTF-8 if it is UTF-16 or UTF-32. Return any other content unchanged."""
    if not (encoding := json.detect_encoding(content)).startswith("utf-8"):
        with suppress(UnicodeDecodeError):
            return content.decode(encoding).encode()
    return content


def encoding_note(path: Path) -> str:
    """Return the note for a file that :func:`convert_encoding` has changed."""
    return f"{path} is UTF-16 or UTF-32, and was converted in memory; save it as UTF-8"
