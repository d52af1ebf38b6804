"""Merges raw values into a configuration, parsing each key by its type and collecting all problems."""

from collections.abc import Mapping
from dataclasses import is_dataclass, replace
from pathlib import Path
from typing import Any

from callfs.config.environment import EnvironmentValues
from callfs.config.schema import GROUPS, SECTIONS, VALUE_TYPES, Config
from callfs.config.sources import ConfigurationError, Origin, Problem, RawValue, type_name
from callfs.config.types import MapOf
from callfs.config.unknown_keys import unknown_key
from callfs.migrations.config import REMOVED, convert_values, surviving_values

Sources = dict[str, str]


def flatten_tree(tree: Mapping[Any, Any], origin: Origin) -> tuple[dict[str, RawValue], list[Problem]]:
    """
    Return a file's values by full key, and the problems for unknown keys and malformed sections.

    :param origin: the origin of the file's top level.
    """
    values: dict[str, RawValue] = {}
    problems = []

    def read(content: Mapping[Any, Any], prefix: str, origin: Origin) -> None:
        for name, value in content.items():
            key, place = f"{prefix}{name}", origin.child(name)
            if key in (GROUPS if prefix else SECTIONS):
                if value is None or isinstance(value, dict):
                    read(value or {}, f"{key}.", place)
                else:
                    problems.append(Problem(key, f"{type_name(value)} given, allowed: a map of keys", str(place)))
            elif prefix and (key in VALUE_TYPES or key in REMOVED):
                values[key] = RawValue(value, place)
            else:
                problems.append(unknown_key(key, VALUE_TYPES if prefix else SECTIONS, place))

    read(tree, "", origin)
    return values, problems


def assemble(
    in_file: Mapping[str, RawValue], environment: EnvironmentValues, base: Path
) -> tuple[Config, Sources, list[Problem]]:
    """
    Parse all raw values. The environment overrides the file, and its map entries are merged into the maps.

    :param base: the directory against which relative default paths are resolved.
    :return: the configuration, the sources and the problems. Invalid values are replaced by their defaults. The
        sources list each key that was set, and each map entry as ``key.name``.
    """
    given = {**in_file, **environment.values}
    parsed: dict[str, Any] = surviving_values(given)
    sources: Sources = {}
    problems: list[Problem] = []
    values, _ = convert_values(given)
    for key, kind in VALUE_TYPES.items():
        whole = values.get(key)
        entries = environment.entries.get(key, {})
        if whole is None and not entries:
            continue
        sources[key] = str(whole.origin if whole else next(iter(entries.values())).origin)
        try:
            if isinstance(kind, MapOf):
                parsed[key], map_problems = _read_map(key, kind, whole, entries, sources)
                problems += map_problems
            elif whole is not None:
                parsed[key] = kind.read(key, whole.value, whole.origin)
        except ConfigurationError as error:
            problems += error.problems
    return _with_values(Config(), "", parsed, base), sources, problems


def with_implied(config: Config, sources: Mapping[str, str]) -> tuple[Config, Sources]:
    """
    Fill in the values that other settings imply, so that the displayed configuration matches the behavior.

    :return: the configuration, and the source of each such value, which is the setting that implied it.
    """
    found: Sources = {}
    if config.raft_metadata and not config.raft.enabled:
        config = replace(config, raft=replace(config.raft, enabled=True))
        found["raft.enabled"] = "implied by metadata_store.type"
    if config.raft_metadata and config.metadata_store.type != "raft":
        config = replace(config, metadata_store=replace(config.metadata_store, type="raft"))
        found["metadata_store.type"] = "implied by raft.enabled"
    if "s3.default_cors_origins" not in sources and (config.auth.root_user or config.s3.buckets):
        config = replace(config, s3=replace(config.s3, default_cors_origins=("*",)))
        cause = "auth.root_user" if config.auth.root_user else "s3.buckets"
        found["s3.default_cors_origins"] = f"implied by {cause}"
    return config, found


def _read_map(
    key: str, kind: MapOf, whole: RawValue | None, entries: Mapping[str, RawValue], sources: Sources
) -> tuple[dict[str, Any], list[Problem]]:
    """Parse a map, with individual entries overriding those of the whole map. Also return the problems."""
    given: dict[Any, RawValue] = {}
    if whole is not None:
        plain = kind.entries(key, kind.resolve(key, whole.value, whole.origin), whole.origin)
        given = {name: RawValue(value, whole.origin.child(name)) for name, value in plain.items()}
    given.update(entries)
    parsed: dict[str, Any] = {}
    problems: list[Problem] = []
    for raw_name, entry in given.items():
        try:
            name, value = kind.read_entry(key, raw_name, entry.value, entry.origin)
        except ConfigurationError as error:
            problems += error.problems
        else:
            parsed[name] = value
            sources[f"{key}.{name}"] = str(entry.origin)
    return parsed, problems


def _with_values(defaults: Any, prefix: str, parsed: Mapping[str, Any], base: Path) -> Any:
    """Return the configuration or a part of it, with the parsed values and with absolute default paths."""
    values = {}
    for name, default in vars(defaults).items():
        if is_dataclass(default):
            values[name] = _with_values(default, f"{prefix}{name}.", parsed, base)
        else:
            values[name] = parsed.get(prefix + name, base / default if isinstance(default, Path) else default)
    return replace(defaults, **values)
