"""``callfs watch``: prints the changes at and below a path as they happen."""

import sys

import click

from callfs.cli.files.common import change_filter_options, json_option, print_json, printable, utc_time
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.interrupt import cleanup_on_signal, exit_on_signals
from callfs.client import Change
from callfs.patterns import has_wildcards
from callfs.runtime.portable import WINDOWS

_INTERRUPTED_STATUS = 130


@click.command(epilog=STATUS_HELP)
@click.argument("path", default="/", metavar="[[NAME:]PATH]")
@click.option("--cursor", metavar="CURSOR", help="Resume after this cursor instead of starting at the present.")
@change_filter_options
@json_option
def watch(path: str, cursor: str | None, kinds: list[str], name: str | None, as_json: bool) -> None:
    """
    Print the changes at and below PATH (default /) as they happen, until interrupted.

    PATH need not exist. The command waits out an outage without missing a change. To resume later, pass the cursor
    of the last JSON line, or the cursor that is printed on Ctrl-C, to --cursor. The command fails if the server no
    longer has the changes after the cursor. No filter hides a rescan, which can stand for any change.
    """
    with report_failures("watch") as failures:
        remote = parse(path)
        client = Servers().client(remote)
        if cursor is None and has_wildcards(remote.path) and not client.exists(remote.path):
            raise UsageFailure(
                f"watch takes a path, not a pattern, and {remote.path} does not exist; specify a directory and "
                "--name, or create the entry first if that is its name"
            )
        changes = client.watch(
            remote.path, cursor, kinds=kinds, name=name, on_outage=lambda error: failures.note(f"{error}; retrying")
        )
        printed = changes.cursor
        is_printing = False

        def note_cursor() -> None:
            failures.note(f"to resume, use --cursor {printed if is_printing else changes.cursor}")

        if WINDOWS:  # there, Ctrl-C does not end the wait for a response
            exit_on_signals("watch")
        try:
            with cleanup_on_signal(note_cursor):
                failures.note(f"watching {remote.path} from cursor {printed}")
                for change in changes:
                    is_printing = True
                    _show(change, as_json)
                    printed, is_printing = change.cursor, False
        except KeyboardInterrupt:
            note_cursor()
            sys.exit(_INTERRUPTED_STATUS)


def _show(change: Change, as_json: bool) -> None:
    if as_json:
        optional = {"old_path": change.old_path, "size": change.size, "etag": change.etag}
        print_json(
            kind=change.kind,
            path=change.path,
            type="directory" if change.is_directory else "file",
            time=utc_time(change.time),
            user=change.user,
            **{name: value for name, value in optional.items() if value is not None},
            cursor=change.cursor,
        )
        return
    slash = "/" if change.is_directory and change.path != "/" else ""
    origin = "" if change.old_path is None else f"{change.old_path}{slash} -> "
    time = change.time.astimezone().strftime("%Y-%m-%d %H:%M:%S")
    click.echo(printable(f"{time}  {change.kind:10}  {change.user:8}  {origin}{change.path}{slash}"))
