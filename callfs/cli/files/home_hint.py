"""Names the user's home directory after a command was refused a target that they cannot write to."""

from __future__ import annotations

import posixpath
from contextlib import suppress
from functools import partial

from callfs.cli.files.failures import EXPECTED_ERRORS, Failures
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.files.undo import quoted
from callfs.client import Client, FileNotFound, PermissionDenied

_WRITING_LEVELS = ("append", "write", "manage")


def suggest_home_if_denied(failures: Failures, servers: Servers, *targets: RemotePath) -> None:
    """Make a command end with one hint if a server denies it permission. Otherwise, this costs no request."""
    failures.advise_on_denial = partial(_suggest_home, failures, servers, targets)


def _suggest_home(failures: Failures, servers: Servers, targets: tuple[RemotePath, ...]) -> None:
    from callfs.sharing import HOMES  # its imports would slow down the start of every file command

    for target in targets:
        with suppress(*EXPECTED_ERRORS):  # the user has no home, or the key does not cover it
            client = servers.client(target)
            if _may_write(client, posixpath.normpath(target.path)):
                continue  # the refusal concerned a source, or a single entry
            home = client.access(f"{HOMES}/{client.me().user}", links=False)
            if home.owner == home.user and home.level in _WRITING_LEVELS:
                failures.note(
                    f"you can write to your home directory, {quoted(RemotePath(target.server, home.path))}"
                )
                return


def _may_write(client: Client, path: str) -> bool:
    """Return whether the user may write to a path or, if it is missing, to its nearest existing ancestor."""
    while True:
        try:
            return client.access(path, links=False).level in _WRITING_LEVELS
        except PermissionDenied:
            return False
        except FileNotFound:
            if path == "/":
                raise
            path = posixpath.dirname(path)
