"""Finds and reads the configuration file and the files that it references."""

import errno
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from callfs.config.parsers import InvalidJson, InvalidYaml, KeyPath, parse_json, parse_yaml
from callfs.config.sources import ConfigurationError, Problem, UnreadableFile, type_name
from callfs.migrations.config import convert_encoding, encoding_note
from callfs.runtime.quantities import size_text

DEFAULT_FILE_NAMES = ("config.yaml", "config.yml", "config.json")
SYSTEM_FILE = Path("/etc/callfs/config.yaml")
HIDDEN_DIRECTORIES = ("/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev", "/proc", "/sys")  # noqa: S108  # nosec B108
"""The directories that the sandbox of the systemd units hides or replaces."""
MAX_FILE_BYTES = 1024 * 1024

Note = Callable[[str], object]
"""Receives the warning about a file that had to be converted."""


@dataclass(frozen=True)
class ConfigFile:
    """
    A parsed configuration file.

    :param tree: the file's content, which is a map.
    :param lines: the line number of each element. Empty for JSON.
    """

    path: Path
    tree: Mapping[Any, Any]
    lines: Mapping[KeyPath, int] = field(default_factory=dict)


def find_file(given: Path | None, cwd: Path, system_file: Path = SYSTEM_FILE) -> Path | None:
    """
    Return the file to read: ``given`` if specified, otherwise the first default location that exists, if any.

    A file that exists but is unreadable is still chosen, so that it is reported instead of being skipped.
    """
    if given is not None:
        return cwd / given
    return next(
        (path for path in (*(cwd / name for name in DEFAULT_FILE_NAMES), system_file) if _may_exist(path)), None
    )


def _may_exist(path: Path) -> bool:
    """Return whether ``path`` exists. A path in an inaccessible directory is assumed to exist."""
    try:
        os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        return True
    return True


def read_file(path: Path, note: Note | None = None) -> ConfigFile:
    """
    Read a configuration file as YAML or JSON, depending on its extension.

    :raises callfs.config.sources.ConfigurationError: the file cannot be read or parsed.
    """
    try:
        text = read_text(path, note)
        tree, lines = parse_yaml(text) if path.suffix.lower() in (".yaml", ".yml") else _parse_json(path, text)
    except UnreadableFile as error:
        raise ConfigurationError([Problem("", f"the configuration can't be read: {error}", str(path))]) from None
    except InvalidYaml as error:
        location = f"{path}, line {error.line}" if error.line else str(path)
        raise ConfigurationError([Problem("", f"invalid YAML: {error}", location)]) from None
    except InvalidJson as error:
        raise ConfigurationError([Problem("", f"invalid JSON: {error}", str(path))]) from None
    if tree is None:
        tree = {}
    if not isinstance(tree, dict):
        message = f"{type_name(tree)} given, allowed: a map of sections such as server: and auth:"
        raise ConfigurationError([Problem("", message, str(path))])
    return ConfigFile(path, tree, lines)


def _parse_json(path: Path, text: str) -> tuple[Any, dict[KeyPath, int]]:
    if path.suffix.lower() != ".json":
        raise UnreadableFile("its name must end in .yaml, .yml or .json")
    return (parse_json(text) if text.strip() else None), {}


def read_text(path: Path, note: Note | None = None) -> str:
    """
    Return the text of a file in UTF-8.

    :raises callfs.config.sources.UnreadableFile: the file is missing, inaccessible, too large or in another
        encoding.
    """
    try:
        with open(path, "rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise UnreadableFile(_reason(error)) from None
    if len(content) > MAX_FILE_BYTES:
        raise UnreadableFile(f"it is larger than {size_text(MAX_FILE_BYTES)}")
    converted = convert_encoding(content)
    if note is not None and converted != content:
        note(encoding_note(path))
    try:
        return converted.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnreadableFile(f"it isn't UTF-8 (line {line}); save it as UTF-8") from None


def read_value(path: Path, note: Note | None = None) -> str:
    """
    Return the value stored in a file: its text without trailing newlines.

    :raises callfs.config.sources.UnreadableFile: the file is empty, or :func:`read_text` failed.
    """
    text = read_text(path, note).rstrip("\r\n")
    if not text:
        raise UnreadableFile("it is empty")
    return text


def _reason(error: OSError) -> str:
    known = {
        errno.ENOENT: "no such file",
        errno.EACCES: "permission denied",
        errno.EISDIR: "it is a directory",
        errno.ENOTDIR: "no such file",
    }
    return known.get(error.errno or 0, error.strerror or "unknown reason")
