"""Names the user's home directory as the alternative to a target that they cannot write to."""

__lazy_modules__ = ["callfs.account_rules"]

import posixpath
from contextlib import suppress
from functools import partial

from callfs.account_rules import HOMES
from callfs.cli.files.failures import EXPECTED_ERRORS, Failures
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.files.undo import quoted
from callfs.client import Client, FileNotFound, PermissionDenied

_WRITING_LEVELS = ("append", "write", "manage")


def suggest_home_if_denied(failures: Failures, servers: Servers, *targets: RemotePath) -> None:
    """Make a command end with one hint if a server denies it permission. Otherwise, this costs no request."""
    failures.advise_on_denial = partial(_suggest_home, failures, servers, targets)


def _suggest_home(failures: Failures, servers: Servers, targets: tuple[RemotePath, ...]) -> None:
    for target in targets:
        if home := home_instead_of(servers, target):
            failures.note(f"you can write to your home directory, {quoted(home)}")
            return


def home_instead_of(servers: Servers, target: RemotePath) -> RemotePath | None:
    """Return the user's home if they can write to it, but not to a target."""
    with suppress(*EXPECTED_ERRORS):  # the user has no home, the key does not cover it, or there is no server
        client = servers.client(target)
        if _may_write(client, posixpath.normpath(target.path)):
            return None
        home = client.access(f"{HOMES}/{client.me().user}", links=False)
        if home.owner == home.user and home.level in _WRITING_LEVELS:
            return RemotePath(target.server, home.path)
    return None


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
