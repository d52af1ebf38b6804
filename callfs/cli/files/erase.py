"""``callfs erase``: permanently deletes a path with everything that the server keeps of it."""

import sys

import click

from callfs.cli.files.common import json_option, local_time, print_json, printable, utc_time
from callfs.cli.files.failures import FAILURE_STATUS, STATUS_HELP, report_failures
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.output import count_text
from callfs.client import PendingErase


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def erase(path: str, yes: bool, as_json: bool) -> None:
    """
    Permanently delete PATH with its history, links, unfinished uploads and thumbnails, on all nodes.

    This requires the level manage. Retention and legal holds refuse it before anything is deleted. It can be
    repeated, also if PATH no longer exists. PATH has no wildcards, and does not end with a slash. Backups keep
    their copies.

    The exit status is 1 if anything is pending, such as a node that is down. The fixed delay before some blobs are
    deleted is only reported.
    """
    with report_failures("erase") as failures:
        remote = parse(path)
        client = Servers().client(remote)
        if not yes:
            question = f"Permanently delete {remote.path} with all its history, links and uploads?"
            click.confirm(printable(question), abort=True, err=True)
        result = client.erase(remote.path)
        if as_json:
            pending = [_fields(each) for each in result.pending]
            print_json(path=result.path, files=result.files, history_items=result.history_items, pending=pending)
        elif not (result.files or result.history_items):
            click.echo(printable(f"Found no files and no history at {result.path}, and erased any uploads there."))
        else:
            counts = f"{count_text(result.files, 'file')} and {count_text(result.history_items, 'history item')}"
            click.echo(printable(f"Erased {counts} at {result.path}."))
        for each in result.pending:
            failures.note(
                f"pending: {each.description}" + (f", until {local_time(each.until)}" if each.until else "")
            )
        if any(each.kind != "delay" for each in result.pending):
            sys.exit(FAILURE_STATUS)


def _fields(pending: PendingErase) -> dict[str, str]:
    """Return the fields in the API's format."""
    until = None if pending.until is None else utc_time(pending.until)
    fields = {"kind": pending.kind, "description": pending.description, "node": pending.node, "until": until}
    return {name: value for name, value in fields.items() if value is not None}
