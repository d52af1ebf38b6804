"""``callfs find``: search for files and directories on a server."""

from collections.abc import Iterator
from datetime import datetime
from itertools import chain, islice

import click

from callfs.cli.files.common import json_option, long_line, print_entry, printable
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, attempt_all, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.quantities import Size, Time
from callfs.client import Entry


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, metavar="[[NAME:]PATH]...")
@click.option(
    "--query",
    metavar="TEXT",
    help='Match paths with all of these words and "quoted phrases", at least one of them in the name.',
)
@click.option("--words", metavar="TEXT", help="Match names with all of these words, ignoring case and accents.")
@click.option("--name", "-name", metavar="PATTERN", help="Match the whole name, such as '*.jpg'. Case is ignored.")
@click.option("--ignore-accents", is_flag=True, help="Let --name ignore accents too.")
@click.option("--type", "-type", "kind", type=click.Choice(["f", "d", "file", "directory"]), help="Match the type.")
@click.option("--min-size", type=Size(), help="Only files of at least this size, such as 500, 10k or 2GB.")
@click.option("--max-size", type=Size(), help="Only files of at most this size.")
@click.option(
    "--newer",
    type=Time(is_long=True),
    help="Only entries modified since a local date or time, or an age such as 7d.",
)
@click.option("--older", type=Time(is_long=True), help="Only entries modified before this time.")
@click.option("--tag", "tags", multiple=True, metavar="KEY[=VALUE]", help="Only files with this tag. Repeatable.")
@click.option("-l", "--long", "as_long", is_flag=True, help="Show mode, owner, size and modification time.")
@json_option
def find(
    paths: tuple[str, ...],
    query: str | None,
    words: str | None,
    name: str | None,
    ignore_accents: bool,
    kind: str | None,
    min_size: int | None,
    max_size: int | None,
    newer: datetime | None,
    older: datetime | None,
    tags: tuple[str, ...],
    as_long: bool,
    as_json: bool,
) -> None:
    """
    Print the entries below directories on a server that meet all conditions.

    PATH defaults to the root. Other users' private directories are not searched.

    --name has the wildcards *, ?, [...] and {a,b}, so write [[] for a literal bracket.
    """
    with report_failures("find") as failures:
        required = {key: value if has_value else None for key, has_value, value in (t.partition("=") for t in tags)}
        if len(required) < len(tags) or any("," in tag for tag in tags):
            raise UsageFailure("give each tag once, with its own --tag option and without commas")
        if ignore_accents and name is None:
            raise UsageFailure("--ignore-accents applies only to --name; add a pattern such as --name '*resume*'")
        servers = Servers()

        def search(remote: RemotePath) -> Iterator[Entry]:
            entries = servers.client(remote).find(
                remote.path,
                query=query,
                words=words,
                name=name,
                ignore_accents=ignore_accents,
                is_directory=None if kind is None else kind.startswith("d"),
                min_size=min_size,
                max_size=max_size,
                modified_after=newer,
                modified_before=older,
                tags=required,
            )
            return chain(list(islice(entries, 1)), entries)  # requests the first page

        for remote, entries in attempt_all(search, servers.glob_all(paths or ("/",), failures), failures.add):
            with failures.continuing(remote.path):
                for entry in entries:
                    path = printable(f"{remote.server}:{entry.path}" if remote.server else entry.path)
                    if as_json:
                        print_entry(entry, tags=entry.tags, metadata=entry.metadata)
                    else:
                        click.echo(long_line(entry, path) if as_long else path)
