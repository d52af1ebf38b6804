"""``callfs lock``: runs a command while holding a lock."""

import os
import sys

import click

from callfs.cli.files.child import Child
from callfs.cli.files.failures import UsageFailure, exit_status_for, format_error, hint, report_failures
from callfs.cli.files.remote_paths import Servers, parse
from callfs.cli.quantities import Duration
from callfs.client import Conflict, FileNotFound, LockLost, ResourceLocked
from callfs.client.locks import DEFAULT_TTL_SECONDS
from callfs.client.servers import with_lock

LOST_STATUS = 75
"""``EX_TEMPFAIL`` of sysexits.h. The statuses of the other commands could come from COMMAND itself."""

_STATUS_HELP = (
    "Exit status: that of COMMAND, or 128 plus the signal that ended it; 75 if the lock was lost. If COMMAND was "
    "not run: 1 failure, 2 usage error, 3 PATH not found, 4 access denied, 5 PATH is locked, 6 server unavailable, "
    "126 COMMAND cannot be run, 127 COMMAND not found."
)


@click.command(epilog=_STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.argument("command", nargs=-1, metavar="-- COMMAND...")
@click.option("--no-wait", is_flag=True, help="Fail at once if PATH is locked.")
@click.option("-w", "--timeout", type=Duration("0s", "365d"), help="Fail if PATH is still locked after this time.")
@click.option(
    "-E",
    "--conflict-exit-code",
    type=click.IntRange(0, 255),
    default=exit_status_for(Conflict("")),
    help="The exit status if PATH is locked. Default: 5.",
)
@click.option(
    "--ttl",
    type=Duration("1s", "1h"),
    default=DEFAULT_TTL_SECONDS,
    help=f"How long the lock outlasts a holder that has died or is cut off. Default: {DEFAULT_TTL_SECONDS}s.",
)
@click.option("--create", is_flag=True, help="Create an empty file if PATH does not exist.")
def lock(
    path: str,
    command: tuple[str, ...],
    no_wait: bool,
    timeout: int | None,
    conflict_exit_code: int,
    ttl: int,
    create: bool,
) -> None:
    """
    Wait for the lock on a file or directory, and hold it while COMMAND runs.

    Only COMMAND can change PATH meanwhile. The `callfs` commands that it runs name the lock, so the server refuses
    their changes to any path once the lock is lost. Other programs send the header X-CallFS-Lock with the value of
    $CALLFS_CLIENT_LOCK. If the lock is lost, COMMAND and its descendants are stopped.
    """
    with report_failures("lock") as failures:
        if not command:
            raise UsageFailure("COMMAND is missing; for example: callfs lock /inbox/film.mp4 -- ./convert.sh")
        if no_wait and timeout is not None:
            raise UsageFailure("--no-wait cannot be combined with --timeout")
        remote = parse(path)
        client = Servers().client(remote)
        wanted = client.lock(remote.path, wait_seconds=0 if no_wait else timeout, ttl_seconds=ttl, create=create)
        try:
            with Child(command) as child:
                store_id = client._store_id()
                with hint(FileNotFound, "if it is only a lock file, add --create"), wanted as held:
                    environ = with_lock(os.environ, store_id, held.id)
                    status = child.run(environ, lambda: held.is_lost, failures.note)
        except ResourceLocked as error:
            failures.note(format_error(error))
            status = conflict_exit_code
        except LockLost as error:
            failures.note(format_error(error) + ("; the command was stopped" if child.was_stopped else ""))
            status = LOST_STATUS
        sys.exit(status)
