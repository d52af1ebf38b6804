"""Loads the configuration from defaults, a file and the environment, in increasing order of precedence."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from operator import attrgetter
from pathlib import Path

from callfs.config.budget import budget_doubts, divide
from callfs.config.environment import SHORT_NAMES, read_environment
from callfs.config.files import DEFAULT_FILE_NAMES, SYSTEM_FILE, Note, find_file, read_file, read_text, read_value
from callfs.config.merge import assemble, flatten_tree, with_implied
from callfs.config.rules import contradictions, rule_problems, rule_warnings, unsupported_options
from callfs.config.scalars import FilePath
from callfs.config.schema import VALUE_TYPES, Config
from callfs.config.sources import ConfigurationError, Origin, Problem, RawText, RawValue, UnreadableFile
from callfs.config.types import Optional
from callfs.migrations.config import convert_values, surviving_doubts
from callfs.runtime.cores import usable_cores
from callfs.runtime.memory import memory_limit, usable_memory


@dataclass(frozen=True)
class LoadedConfig:
    """
    A validated configuration.

    :param sources: the source of each full key, or the setting that implied its value. Map entries are listed as
        ``key.name``. Keys that were left at their defaults are omitted.
    :param warnings: warnings for the operator. They never contain secrets.
    :param path: the file that was read, if any.
    :param inputs: all files whose content or absence determined the result.
    :param doubts: warnings about valid values that do not fit this machine. They never make a check fail.
    :param conversions: the notes of :mod:`callfs.migrations.config`. They never make a check fail either.
    :param mistakes: the ``warnings`` about values that probably lack or mistake their unit, and about settings that
        cannot mean what they say. A node refuses to start a new store with them.
    """

    config: Config
    sources: Mapping[str, str]
    warnings: tuple[str, ...] = ()
    path: Path | None = None
    inputs: tuple[Path, ...] = ()
    doubts: tuple[str, ...] = ()
    conversions: tuple[str, ...] = ()
    mistakes: tuple[str, ...] = ()

    @property
    def all_warnings(self) -> tuple[str, ...]:
        """The warnings, the doubts and the conversions, for printing and logging."""
        return self.warnings + self.doubts + self.conversions


def load(
    config_path: Path | None, environ: Mapping[str, str], cwd: Path, system_file: Path = SYSTEM_FILE
) -> LoadedConfig:
    """
    Load and validate the configuration. This does blocking file I/O.

    :param config_path: the file to read. If ``None``, the first default file name that exists in ``cwd`` is used,
        then ``system_file``, and otherwise no file.
    :param cwd: the directory against which relative paths from the environment, the command line and the defaults
        are resolved.
    :raises callfs.config.sources.ConfigurationError: the configuration is invalid. The error lists all problems.
    """
    path = find_file(config_path, cwd, system_file)
    inputs = [cwd / config_path] if config_path else [*(cwd / name for name in DEFAULT_FILE_NAMES), system_file]
    notes: list[str] = []

    def read_input(file: Path) -> str:
        inputs.append(file)
        return read_value(file, notes.append)

    in_file, file_problems = _values_in_file(path, read_input, notes.append)
    environment = read_environment(environ, cwd, read_input)
    config, sources, problems = assemble(in_file or {}, environment, cwd)
    unconverted = {**(in_file or {}), **environment.values}
    values, conversions = convert_values(unconverted)
    problems = [*file_problems, *problems]
    if in_file is not None:
        rejected = {problem.key for problem in problems}
        found = [
            *rule_problems(config),
            *unsupported_options(config, sources),
            *_missing_files(config, notes.append),
        ]
        problems += [
            _with_doubts(_with_source(problem, sources), values, rejected)
            for problem in found
            if not _is_consequence(problem.key, rejected)
        ]
    if problems:
        given = {*environment.values, *environment.entries}
        if path is None and not any(key.startswith("auth.") for key in given):
            # If nothing was configured at all, the other problems only say that everything is missing.
            problems = [_no_file_problem(cwd, system_file), *(problems if given else ())]
        raise ConfigurationError(dict.fromkeys(problems))
    config, implied = with_implied(config, sources)
    sources |= implied
    inputs += _required_files(config).values()
    mistakes = (*_doubts(values), *surviving_doubts(unconverted), *contradictions(config))
    warnings = (*environment.warnings, *rule_warnings(config, implied), *mistakes)
    budget = divide(config, usable_cores(), usable_memory())
    doubts = tuple(budget_doubts(config, budget, memory_limit()))
    if config.encryption.key_file is not None:
        with suppress(UnreadableFile):  # only its note matters here, because the keys are loaded and checked later
            read_text(config.encryption.key_file, notes.append)
    notes += conversions
    return LoadedConfig(
        config, sources, warnings, path, tuple(inputs), doubts, tuple(dict.fromkeys(notes)), mistakes
    )


def load_valid_parts(config_path: Path | None, environ: Mapping[str, str], cwd: Path) -> Config:
    """Like :func:`load`, but use the defaults for invalid values, and apply no rules. No node may run with this."""
    in_file, _ = _values_in_file(find_file(config_path, cwd, SYSTEM_FILE), read_value)
    return assemble(in_file or {}, read_environment(environ, cwd, read_value), cwd)[0]


def _doubts(values: Mapping[str, RawValue]) -> Iterator[str]:
    """Yield a warning for each value that may lack a unit or have the wrong one."""
    defaults = Config()
    for key, raw in values.items():
        text = raw.value.text if isinstance(raw.value, RawText) else str(raw.value)
        if doubt := VALUE_TYPES[key].doubt(text, attrgetter(key)(defaults)):
            yield f"{key}: {doubt}"


def _with_doubts(problem: Problem, values: Mapping[str, RawValue], rejected: set[str]) -> Problem:
    """Add the warnings about the settings that a problem names, because a missing unit is then the likely cause."""
    named = {key: raw for key, raw in values.items() if key in str(problem) and key not in rejected}
    return replace(problem, message="; ".join([problem.message, *_doubts(named)]))


def check_short_names(environ: Mapping[str, str], cwd: Path) -> None:
    """
    Validate the root user and the buckets in the environment, before a configuration file is created.

    :raises callfs.config.sources.ConfigurationError: they are invalid.
    """
    config, sources, problems = assemble({}, read_environment(environ, cwd, read_value), cwd)
    rejected = {problem.key for problem in problems}
    problems += [
        _with_source(each, sources) for each in rule_problems(config) if not _is_consequence(each.key, rejected)
    ]
    if found := [each for each in problems if each.key.startswith(tuple(SHORT_NAMES.values()))]:
        raise ConfigurationError(found)


def _no_file_problem(cwd: Path, system_file: Path) -> Problem:
    looked_for = (
        f"no configuration was found, neither {' nor '.join(DEFAULT_FILE_NAMES)} in {cwd}, nor {system_file}"
    )
    return Problem("", f"{looked_for}: create one with 'callfs config init', or specify yours with -c")


def _values_in_file(
    path: Path | None, read: Callable[[Path], str], note: Note | None = None
) -> tuple[dict[str, RawValue] | None, tuple[Problem, ...]]:
    """Return the file's values and problems. The values are ``None`` if it is unreadable, so no rule applies."""
    if path is None:
        return {}, ()
    try:
        file = read_file(path, note)
    except ConfigurationError as error:
        return None, error.problems
    values, problems = flatten_tree(file.tree, Origin(str(path), path.parent, read, file.lines))
    return values, tuple(problems)


def _is_consequence(key: str, rejected: set[str]) -> bool:
    """Return whether a rule violation is only a consequence of values that were already rejected."""
    if key == "auth.api_key_users" and "auth.root_user" in rejected:  # the root user would have a key
        return True
    return any(other == key or other.startswith((f"{key}.", f"{key}[", f"{key} ")) for other in rejected if other)


def _required_files(config: Config) -> dict[str, Path]:
    files = {}
    for key, value in config.items():
        kind = VALUE_TYPES[key]
        needed = isinstance(kind, Optional) and isinstance(kind.kind, FilePath) and kind.kind.must_exist
        if needed and value is not None:
            files[key] = value
    return files


def _missing_files(config: Config, note: Note) -> Iterator[Problem]:
    for key, value in _required_files(config).items():
        try:
            read_text(value, note)
        except UnreadableFile as error:
            yield Problem(key, f"the file {value} can't be read: {error}")


def _with_source(problem: Problem, sources: Mapping[str, str]) -> Problem:
    """Add the source of the problem's key, or of the nearest enclosing key, if the problem has none."""
    if problem.source:
        return problem
    key = problem.key
    while key and key not in sources:
        key = key[: max(key.rfind("."), key.rfind("["), 0)]
    return replace(problem, source=sources.get(key, ""))
