"""``callfs config``: validates, shows or creates the configuration."""

import errno
import json
import os
import secrets
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click

from callfs.cli.options import USAGE_STATUS, config_option, config_path, exit_if_invalid, load_configuration
from callfs.config.budget import divide
from callfs.config.display import render_config
from callfs.config.loader import check_short_names
from callfs.config.schema import AUTO, MIB
from callfs.config.sources import DEFAULT
from callfs.jobs.notifications.delivery import check_urls
from callfs.runtime.cores import usable_cores
from callfs.runtime.disk_check import require_disk
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.file_status import lexists
from callfs.runtime.memory import usable_memory
from callfs.runtime.quantities import text_from_bytes

TEMPORARY_PREFIX = ".callfs-new-"
"""Starts the name of a file that :func:`write_new` leaves behind if it is killed."""

_TEMPLATE = """\
# All other settings use their defaults; 'callfs config show' lists them.
server:
  # 127.0.0.1 accepts only local connections. Remote clients need HTTPS, which 'callfs setup' enables.
  listen_addr: "127.0.0.1:8443"

auth:
  api_key_users:
    admin: {key}
  admins: [admin]
  internal_proxy_secret: {internal}
  single_use_link_secret: {link}
  key_secret: {key_secret}

backend:
  localfs_root_path: {root}

metadata_store:
  # The metadata store also holds the content of small files, so include it in every backup.
  sqlite_path: {database}
"""


def new_key() -> str:
    """Generate an API key or another secret."""
    return secrets.token_urlsafe(24)


def initial_configuration(data: Path, new_secret: Callable[[], str], key: str | None = None) -> str:
    """
    Return an initial YAML configuration with a single user, the administrator ``admin``.

    :param data: the directory for files and the database. A relative path is resolved against the directory of the
        configuration file.
    :param new_secret: returns an unguessable string.
    :param key: the administrator's API key. By default it is a new secret.
    """
    return _TEMPLATE.format(
        key=json.dumps(key or new_secret()),
        internal=json.dumps(new_secret()),
        link=json.dumps(new_secret()),
        key_secret=json.dumps(new_secret()),
        root=json.dumps(str(data)),
        database=json.dumps(str(data / "callfs.sqlite3")),
    )


@click.command()
@config_option
@click.option(
    "--directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for config.yaml, created if missing. Defaults to the working directory.",
)
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    help="Data directory for files and the database, created if missing. Defaults to data/ next to the "
    "configuration file.",
)
def init(directory: Path | None, data: Path | None) -> None:
    """
    Create an initial configuration with newly generated keys.

    The configuration is written to config.yaml in --directory, or to the YAML file given with -c, and is readable
    only by its owner. An existing file is never overwritten. The administrator's API key is printed.
    """
    target = target_file(config_path(), directory)
    with exit_if_invalid():
        check_short_names(os.environ, Path.cwd())
    key = new_key()
    content = initial_configuration(Path("data") if data is None else data.absolute(), new_key, key)
    try:
        for path in filter(None, (target, data)):
            require_disk(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        write_new(target, content)
        (target.parent / "data" if data is None else data).mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError as error:
        click.echo(f"{error.filename} already exists and was left unchanged.", err=True)
        sys.exit(1)
    except OSError as error:
        click.echo(f"{error.filename or target}: {error.strerror or error}", err=True)
        sys.exit(1)
    click.echo(f"Wrote {target}. The API key of the user admin is:\n{key}")


def target_file(config: Path | None, directory: Path | None) -> Path:
    """Return the configuration file to write, from the options ``--config`` and ``--directory``."""
    if config is None:
        return (directory or Path()) / "config.yaml"
    if directory is not None:
        raise click.UsageError("Specify either --config or --directory, not both.")
    if config.suffix.lower() not in (".yaml", ".yml"):
        raise click.UsageError("The configuration is written as YAML, so the file name must end in .yaml or .yml.")
    return config


def write_new(target: Path, content: str, mode: int = 0o600) -> None:
    """
    Create a file atomically, by default readable only by its owner.

    :raises OSError: the file cannot be written. An existing file raises :class:`FileExistsError`.
    """
    temporary = target.with_name(TEMPORARY_PREFIX + secrets.token_hex(8))
    try:
        _refuse_existing(target)
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w", encoding="utf-8") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        try:
            os.link(temporary, target)  # unlike a rename, this never replaces a file
        except OSError:
            _refuse_existing(target)
            os.rename(temporary, target)  # the file system has no hard links
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(target)) from error
    finally:
        with suppress(OSError):
            temporary.unlink()
    try:
        sync_directory(str(target.resolve().parent))
    except BaseException:
        # The caller reports a failure, so the file would only block the next attempt.
        with suppress(OSError):
            target.unlink()
        raise


def _refuse_existing(path: Path) -> None:
    if lexists(path):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))


@click.group()
@config_option
def config() -> None:
    """Validate, show or create the configuration."""


config.add_command(init)


@config.command()
@config_option
def validate() -> None:
    """
    Validate the configuration.

    If it is invalid, list every problem and exit with status 2. `callfs config show` prints the settings.
    """
    loaded = load_configuration(config_path())
    if problems := check_urls(loaded.config.notifications.urls):
        click.echo("\n".join(problems), err=True)
        sys.exit(USAGE_STATUS)
    if loaded.mistakes:
        click.echo("A new store and a reload refuse these values; correct them first.", err=True)
    click.echo("Configuration is valid")


@config.command()
@config_option
def show() -> None:
    """Print the effective configuration as YAML, with the source of each value and with secrets masked."""
    loaded = load_configuration(config_path())
    sources = dict(loaded.sources)
    budget = divide(loaded.config, usable_cores(), usable_memory())
    if loaded.config.server.workers == AUTO:
        sources["server.workers"] = f"{sources.get('server.workers', DEFAULT)}; {budget.workers} on this machine"
    if loaded.config.limits.memory == AUTO:
        source = sources.get("limits.memory", DEFAULT)
        sources["limits.memory"] = f"{source}; {budget.total_bytes // MIB}MiB on this machine"
    if loaded.config.backend.inline_max_size == AUTO:
        source = sources.get("backend.inline_max_size", DEFAULT)
        sources["backend.inline_max_size"] = (
            f"{source}; {text_from_bytes(loaded.config.inline_max_bytes)} in effect"
        )
    click.echo(render_config(loaded.config, sources), nl=False)
