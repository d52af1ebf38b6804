"""The options that select a command's target, ``-c/--config`` and ``--server``, and configuration loading."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from callfs.cli.light import require_server

USAGE_STATUS = 2
"""The exit status for a usage or configuration error."""
_SERVER = "callfs.server"


def _store_path(ctx: click.Context, _parameter: click.Parameter, value: str | None) -> None:
    # A context passes its object to the contexts of its subcommands, which are parsed later. The option therefore
    # works before or after a command's name, and the last occurrence wins.
    if value is not None:
        ctx.obj = Path(value)


def config_option[F: Callable[..., Any] | click.Command](function: F) -> F:
    """Add the ``-c/--config`` option to a command. :func:`config_path` returns its value."""
    return click.option(
        "-c",
        "--config",
        metavar="PATH",
        expose_value=False,
        callback=_store_path,
        help="Configuration file, YAML or JSON according to its extension.",
    )(function)


def config_path() -> Path | None:
    """Return the path given with ``-c/--config``, before or after the name of the running command."""
    path: Path | None = click.get_current_context().obj
    return path


def _store_server(ctx: click.Context, parameter: click.Parameter, value: str | None) -> str:
    # An unset shell variable must not redirect a command. The commands that take the value have always allowed it.
    if value == "" and not parameter.expose_value:
        raise click.BadParameter("it is empty; 'callfs login' lists the saved servers")
    # All contexts share this map. As for -c, the last occurrence wins.
    if value:
        ctx.meta[_SERVER] = value.removesuffix(":") or value
    return str(ctx.meta.get(_SERVER, ""))


def server_option[F: Callable[..., Any] | click.Command](
    help: str = "Use this server from `callfs login` for paths without NAME:.", *, expose_value: bool = False
) -> Callable[[F], F]:
    """Return a decorator that adds the ``--server`` option. :func:`selected_server` returns its value."""
    return click.option("--server", metavar="NAME", expose_value=expose_value, callback=_store_server, help=help)


def selected_server(name: str = "") -> str:
    """
    Return the name given with ``--server``, before or after the name of the running command, or an empty string.

    :param name: the name from a command's other way to select a server, if it was used.
    :raises click.UsageError: the two names differ.
    """
    ctx = click.get_current_context(silent=True)
    selected: str = "" if ctx is None else ctx.meta.get(_SERVER, "")
    if name and selected not in ("", name):
        raise click.UsageError(f"two servers were given, {name} and {selected}; specify only one")
    return name or selected


def load_configuration(path: Path | None, *, warn: bool = True) -> Any:
    """
    Load the configuration for a command.

    If the configuration is invalid, list the problems and exit with status 2.

    :param path: the value of :func:`config_path`.
    :param warn: whether to print warnings on standard error. The daemon logs them instead.
    :return: a :class:`callfs.config.loader.LoadedConfig`.
    """
    require_server("a command with --config")
    from callfs.config.loader import load

    with exit_if_invalid():
        loaded = load(path, os.environ, Path.cwd())
    for warning in loaded.all_warnings if warn else ():
        click.echo(f"Warning: {warning}", err=True)
    return loaded


@contextmanager
def exit_if_invalid() -> Iterator[None]:
    """List the problems of a configuration error in the block, and exit with status 2."""
    from callfs.config.sources import ConfigurationError

    try:
        yield
    except ConfigurationError as error:
        count = len(error.problems)
        click.echo(f"The configuration has {count} problem{'s' if count > 1 else ''}:", err=True)
        for problem in error.problems:
            click.echo(f"  {problem}", err=True)
        sys.exit(USAGE_STATUS)
