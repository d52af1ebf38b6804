"""Lists the files and directories that a configuration refers to."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from callfs.config.files import read_file
from callfs.config.loader import LoadedConfig
from callfs.config.sources import ConfigurationError
from callfs.config.types import is_file_reference


def configured_paths(loaded: LoadedConfig) -> Iterator[Path]:
    """Yield the paths that the configuration refers to, including the files with its secrets."""
    yield from (value for _, value in loaded.config.items() if isinstance(value, Path))
    yield from (Path(value) for name, value in os.environ.items() if re.fullmatch("CALLFS_.*__FILE", name))
    if loaded.path is not None:
        yield loaded.path
        with suppress(ConfigurationError):
            yield from (loaded.path.parent / name for name in _file_references(read_file(loaded.path).tree))


def _file_references(value: object) -> Iterator[str]:
    if is_file_reference(value):
        yield str(value["file"])
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _file_references(each)
