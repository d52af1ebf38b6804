"""Reads settings from environment variables, named ``CALLFS_`` plus the key with ``__`` between levels."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import Origin, RawText, RawValue
from callfs.config.types import MapOf
from callfs.config.unknown_keys import unknown_variable
from callfs.migrations.config import REMOVED

PREFIX = "CALLFS_"
IGNORED_PREFIXES = ("CALLFS_TEST_", "CALLFS_CLIENT_", "CALLFS_IMPORT_", "CALLFS_JOIN_")
FILE_SUFFIX = "__FILE"

SHORT_NAMES = {
    "CALLFS_ROOT_USER": "auth.root_user",
    "CALLFS_ROOT_PASSWORD": "auth.root_password",
    "CALLFS_BUCKETS": "s3.buckets",
}
"""Second names of variables, modeled on MinIO's. They also take the suffix ``_FILE``, as container images do."""

_MINIO_NAMES = {
    "MINIO_ROOT_USER": "CALLFS_ROOT_USER",
    "MINIO_ROOT_PASSWORD": "CALLFS_ROOT_PASSWORD",
    "MINIO_ROOT_USER_FILE": "CALLFS_ROOT_USER_FILE",
    "MINIO_ROOT_PASSWORD_FILE": "CALLFS_ROOT_PASSWORD_FILE",
    "MINIO_DEFAULT_BUCKETS": "CALLFS_BUCKETS",
}


@dataclass(frozen=True)
class EnvironmentValues:
    """
    The settings from the environment.

    :param values: the values by full key.
    :param entries: individual map entries, by full key and entry name.
    :param warnings: warnings about variables that have the CallFS prefix but match no key.
    """

    values: Mapping[str, RawValue]
    entries: Mapping[str, Mapping[str, RawValue]]
    warnings: tuple[str, ...]


def read_environment(environ: Mapping[str, str], base: Path, read_text: Callable[[Path], str]) -> EnvironmentValues:
    """
    Read the CallFS environment variables.

    For a map entry, the last part of the variable name, converted to lowercase, is the entry's name. A variable
    that ends in ``__FILE`` is the path of a file that holds the value. It takes precedence over the variable
    without the suffix.

    :param base: the directory against which relative paths are resolved.
    """
    values: dict[str, RawValue] = {}
    entries: dict[str, dict[str, RawValue]] = {}
    warnings = []
    for variable in sorted(_callfs_variables(environ), key=lambda name: (name != _stem(name), name)):
        stem = _stem(variable)
        target = _target(stem)
        if target is None:
            warnings.append(unknown_variable(variable, stem, _BY_VARIABLE))
            continue
        text = RawText(environ[variable])
        value = {"file": text} if variable != stem else text
        raw = RawValue(value, Origin(f"environment {variable}", base, read_text))
        key, name = target
        if name is None:
            values[key] = raw
        else:
            entries.setdefault(key, {})[name] = raw
    warnings += [
        f"the environment variable {variable} has no effect; set {own} instead"
        for variable, own in _MINIO_NAMES.items()
        if environ.get(variable) and SHORT_NAMES[_stem(own)] not in values
    ]
    return EnvironmentValues(values, entries, tuple(warnings))


def _stem(variable: str) -> str:
    """Return the name of a variable without the suffix that makes it a path."""
    short = variable.removesuffix("_FILE")
    return short if short in SHORT_NAMES else variable.removesuffix(FILE_SUFFIX)


def _callfs_variables(environ: Mapping[str, str]) -> Iterator[str]:
    return (name for name in environ if name.startswith(PREFIX) and not name.startswith(IGNORED_PREFIXES))


def variable_name(key: str) -> str:
    """Return the name of the environment variable of a full key."""
    return PREFIX + key.upper().replace(".", "__")


_BY_VARIABLE = {variable_name(key): key for key in VALUE_TYPES} | SHORT_NAMES
_REMOVED_BY_VARIABLE = {variable_name(key): key for key in REMOVED}


def _target(stem: str) -> tuple[str, str | None] | None:
    """Return the full key that a variable sets and, for a map entry, the entry's name."""
    if key := _BY_VARIABLE.get(stem) or _REMOVED_BY_VARIABLE.get(stem):
        return key, None
    for variable, key in _BY_VARIABLE.items():
        name = stem.removeprefix(variable + "__")
        if isinstance(VALUE_TYPES[key], MapOf) and name not in (stem, ""):
            return key, name.lower()
    return None
