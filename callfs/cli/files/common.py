"""Options and output formatting shared by the file commands."""

import json
from collections.abc import Callable
from datetime import datetime
from typing import Any

import click

from callfs.cli.output import size_text
from callfs.client import Entry
from callfs.client.parallel import IN_FLIGHT

LARGE_JOBS = 4
"""The default number of concurrent transfers of large files. More would only compete for the link and the disk."""


def json_option[F: Callable[..., Any]](function: F) -> F:
    """Add the ``--json`` option to a command."""
    return click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")(function)


def change_filter_options[F: Callable[..., Any]](function: F) -> F:
    """Add ``--kind`` and ``--name``, which select changes."""
    kind = click.option(
        "--kind",
        "kinds",
        metavar="KIND",
        multiple=True,
        callback=lambda _context, _option, values: [each for value in values for each in value.split(",")],
        help="Only changes of this kind: created, modified, attributes, moved or deleted. Can be repeated.",
    )
    name = click.option(
        "--name",
        metavar="PATTERN",
        help="Only entries with such a name, as in `callfs find`, and moved or deleted directories.",
    )
    return kind(name(function))


def jobs_option[F: Callable[..., Any]](function: F) -> F:
    """Add the ``--jobs`` option to a command. Its default is ``None``."""
    return click.option(
        "-j",
        "--jobs",
        type=click.IntRange(1, 64),
        help=f"Number of files to transfer in parallel. Default: {IN_FLIGHT}, of which {LARGE_JOBS} can be large.",
    )(function)


def implied_option[F: Callable[..., Any]](*names: str, help: str) -> Callable[[F], F]:
    """Accept a flag of the Unix command of the same name that requests what this command always does."""
    return click.option(*names, is_flag=True, expose_value=False, help=help)


def print_json(**fields: Any) -> None:
    """Print a JSON object on one line. Bytes of a local name that are not valid UTF-8 become JSON escapes."""
    click.echo(json.dumps(fields, ensure_ascii=False).encode("utf-8", "backslashreplace"))


def print_entry(entry: Entry, **more: Any) -> None:
    """Print an entry as JSON, in the API's format, with any additional fields."""
    print_json(
        name=entry.name,
        path=entry.path,
        type="directory" if entry.is_directory else "file",
        size=entry.size,
        mode=f"{entry.mode:04o}",
        owner=entry.owner,
        mtime=utc_time(entry.mtime),
        etag=entry.etag,
        content_type=entry.content_type,
        backend=entry.backend,
        instance_id=entry.instance_id,
        **more,
    )


def long_line(entry: Entry, name: str) -> str:
    """Format an entry's mode, owner, size and modification time, followed by its printable name."""
    size = "" if entry.is_directory else size_text(entry.size)
    return f"{entry.mode:04o}  {printable(entry.owner):8}  {size:>10}  {local_time(entry.mtime)}  {name}"


def utc_time(when: datetime) -> str:
    """Format a UTC time as the API does."""
    return when.isoformat().replace("+00:00", "Z")


def local_time(when: datetime) -> str:
    """Format a time in the local time zone."""
    try:
        when = when.astimezone()
    except OSError:  # Windows knows no time zones before 1970
        when = when.astimezone(datetime.now().astimezone().tzinfo)
    return when.strftime("%Y-%m-%d %H:%M")


def printable(text: str) -> str:
    """Replace unprintable characters, so that a name cannot send control sequences to the terminal."""
    return "".join(character if character.isprintable() else "?" for character in text)


def print_warning(warning: str | None) -> None:
    """Print a server's warning, if there is one."""
    if warning is not None:
        click.echo(printable(f"Warning: {warning}"), err=True)
