"""The option ``--key-file``, and the keyring of a command that works without a daemon."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from callfs.cli.files.failures import UsageFailure
from callfs.cli.options import config_path
from callfs.config.loader import load
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable, KeyUnavailable
from callfs.offline.keys import LazyKeyring

_OPTION = "callfs.key_file"


def _store_keys(context: click.Context, _parameter: click.Parameter, path: Path | None) -> None:
    try:
        context.meta[_OPTION] = None if path is None else load_keyring(path)
    except KeysUnusable as error:
        raise click.BadParameter(str(error)) from error


def key_file_option[F: Callable[..., Any]](function: F) -> F:
    """Add the ``--key-file`` option to a command. :func:`command_keys` uses its value."""
    return click.option(
        "--key-file",
        metavar="PATH",
        type=click.Path(path_type=Path, readable=False),
        expose_value=False,
        callback=_store_keys,
        help="The key file for encrypted data. Defaults to encryption.key_file.",
    )(function)


def has_key_file_option() -> bool:
    """Return whether ``--key-file`` was given."""
    return click.get_current_context().meta.get(_OPTION) is not None


def command_keys(config: Config | None) -> Keyring:
    """
    Return the unconfirmed keys of the running command; see :mod:`callfs.offline.keys`.

    :param config: ``None`` if the command needs no configuration. One is then read only to find the key file.
    """
    meta, selected = click.get_current_context().meta, config_path()

    def find_path() -> Path | None:
        with suppress(ConfigurationError):
            return (config or load(selected, os.environ, Path.cwd()).config).encryption.key_file
        return None

    return meta.get(_OPTION) or LazyKeyring(find_path, ", or pass --key-file" if _OPTION in meta else "")


@contextmanager
def keys_as_usage() -> Iterator[None]:
    """Turn a missing or wrong key into the error that :func:`callfs.cli.files.failures.report_failures` expects."""
    try:
        yield
    except (KeysUnusable, KeyUnavailable) as error:
        raise UsageFailure(str(error)) from error
