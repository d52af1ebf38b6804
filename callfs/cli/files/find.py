"""``callfs find``: search for files and directories on a server."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

import click

from callfs.cli.files.common import json_option, long_line, print_entry, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.remote_paths import Servers

_SIZE = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?) ?([kmgt]?)(i?b)?", re.IGNORECASE)
_AGE = re.compile(r"([0-9]{1,9})([smhdw])")
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, metavar="[[NAME:]PATH]...")
@click.option("--name", "-name", metavar="PATTERN", help="Match the whole name, such as '*.jpg'. Case is ignored.")
@click.option("--ignore-accents", is_flag=True, help="Let --name ignore accents too.")
@click.option("--type", "-type", "kind", type=click.Choice(["f", "d", "file", "directory"]), help="Match the type.")
@click.option("--min-size", metavar="SIZE", help="Only files of at least this size, such as 500, 10k or 2GB.")
@click.option("--max-size", metavar="SIZE", help="Only files of at most this size.")
@click.option(
    "--newer", metavar="TIME", help="Only entries modified since a local date or time, or an age such as 7d."
)
@click.option("--older", metavar="TIME", help="Only entries modified before this time.")
@click.option("--tag", "tags", multiple=True, metavar="KEY[=VALUE]", help="Only files with this tag. Repeatable.")
@click.option("-l", "--long", "as_long", is_flag=True, help="Show mode, owner, size and modification time.")
@json_option
def find(
    paths: tuple[str, ...],
    name: str | None,
    ignore_accents: bool,
    kind: str | None,
    min_size: str | None,
    max_size: str | None,
    newer: str | None,
    older: str | None,
    tags: tuple[str, ...],
    as_long: bool,
    as_json: bool,
) -> None:
    """
    Print the entries below directories on a server that meet all conditions.

    PATH defaults to the root. Other users' private directories are not searched.
    """
    with report_failures("find") as failures:
        required = {key: value if has_value else None for key, has_value, value in (t.partition("=") for t in tags)}
        if len(required) < len(tags) or any("," in tag for tag in tags):
            raise UsageFailure("give each tag once, with its own --tag option and without commas")
        if ignore_accents and name is None:
            raise UsageFailure("--ignore-accents applies only to --name; add a pattern such as --name '*resume*'")
        sizes, times = (
            (parse_size(min_size), parse_size(max_size)),
            [None if text is None else parse_time(text) for text in (newer, older)],
        )
        servers = Servers()
        for remote in servers.glob_all(paths or ("/",), failures):
            with failures.continuing(remote.path):
                for entry in servers.client(remote).find(
                    remote.path,
                    name=name,
                    ignore_accents=ignore_accents,
                    is_directory=None if kind is None else kind.startswith("d"),
                    min_size=sizes[0],
                    max_size=sizes[1],
                    modified_after=times[0],
                    modified_before=times[1],
                    tags=required,
                ):
                    path = printable(f"{remote.server}:{entry.path}" if remote.server else entry.path)
                    if as_json:
                        print_entry(entry, tags=entry.tags, metadata=entry.metadata)
                    else:
                        click.echo(long_line(entry, path) if as_long else path)


def parse_size(text: str | None) -> int | None:
    """Parse a size. As in GNU tools, ``k`` and ``KiB`` are 1,024 bytes, and ``kB`` is 1,000."""
    if text is None:
        return None
    if (match := _SIZE.fullmatch(text)) is None:
        raise UsageFailure(f"'{text}' is not a size; use a number of bytes, or a unit as in 10k or 2GB")
    base = 1000 if (match[3] or "").lower() == "b" else 1024
    return int(float(match[1]) * base ** " kmgt".index(match[2].lower() or " "))


def parse_time(text: str) -> datetime:
    """Parse an age, or a date or time. Without a time zone, it is local."""
    try:
        if match := _AGE.fullmatch(text):
            return datetime.now(UTC) - timedelta(seconds=int(match[1]) * _SECONDS[match[2]])
        return datetime.fromisoformat(text.upper()).astimezone(UTC)
    except (ValueError, OverflowError):
        raise UsageFailure(
            f"'{text}' is not a time; use 2026-01-31, '2026-01-31 08:15', or an age such as 7d"
        ) from None
