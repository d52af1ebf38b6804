"""
Suggests remote paths, local paths, server names and levels for the shell completion.

:func:`add_completers` chooses by a parameter's name and metavar, so most commands need no code for it.
"""

import os
import re
import threading
from collections.abc import Callable
from contextlib import suppress
from itertools import islice

import click
from click.core import ParameterSource
from click.shell_completion import CompletionItem

from callfs.cli.files.failures import EXPECTED_ERRORS, USAGE_ERRORS
from callfs.cli.files.grants import LEVELS
from callfs.cli.files.remote_paths import is_remote, parse
from callfs.client import servers

TIMEOUT_SECONDS = 2.0
MAX_ENTRIES = 10_000
"""The most entries that are read from a directory."""
NAME = "name"
"""The type of an item that must be quoted."""

_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")

Complete = Callable[[click.Context, str], list[CompletionItem]]


class CompletedText(click.types.StringParamType):
    """Text for which a function suggests values."""

    def __init__(self, complete: Complete) -> None:
        self._complete = complete

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        """Return the suggestions, except for names that could send control sequences to the terminal."""
        try:
            with ctx.scope(cleanup=False):
                return [item for item in self._complete(ctx, incomplete) if not _CONTROL.search(item.value)]
        except (*USAGE_ERRORS, OSError):
            return []


def _matching(values: list[str], incomplete: str) -> list[CompletionItem]:
    return [CompletionItem(value, NAME) for value in values if value.startswith(incomplete)]


def _server_names(_ctx: click.Context, incomplete: str, suffix: str = "") -> list[CompletionItem]:
    return _matching([name + suffix for name in sorted(servers.load(servers.store_path(os.environ)))], incomplete)


def _levels(_ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    return _matching(list(LEVELS), incomplete)


def _subject_levels(_ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    subject, equals, _ = incomplete.rpartition("=")
    return _matching([f"{subject}={level}" for level in LEVELS if equals], incomplete)


def _local_paths(_ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    return [CompletionItem(incomplete, "file")]


def _remote_paths(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Complete ``[NAME:]PATH``."""
    prefixes = _server_names(ctx, incomplete, ":") if incomplete and not is_remote(incomplete) else []
    return prefixes + _server_paths(ctx, incomplete)


def _server_paths(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    if ctx.obj is not None:  # -c selects a node, whose paths may differ from those of a saved server
        return []
    if not incomplete or (is_remote(incomplete) and not incomplete.partition(":")[2]):
        incomplete += "/"
    remote = parse(incomplete)
    directory, _, start = remote.path.rpartition("/")
    try:
        server = servers.find_server(remote.server, os.environ)
    except USAGE_ERRORS:
        return []
    names: list[str] = []

    def read() -> None:
        with (
            suppress(*EXPECTED_ERRORS),
            server.client(timeout_seconds=TIMEOUT_SECONDS, patience_seconds=0) as client,
        ):
            found = []
            for count, entry in enumerate(islice(client.list(directory or "/"), MAX_ENTRIES + 1)):
                if entry.name[: len(start)] > start:
                    break
                if count == MAX_ENTRIES:
                    return  # a part of the matches would look like all of them
                if entry.name.startswith(start):
                    found.append(entry.name + "/" * entry.is_directory)
            names.extend(found)

    # The client's timeout limits neither name resolution nor the total time of several requests.
    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    thread.join(TIMEOUT_SECONDS)
    paths = [incomplete.removesuffix(start) + name for name in list(names)]
    # Without a slash or a server before it, a name such as work:docs would select another server.
    return [CompletionItem(path, NAME) for path in paths if is_remote(path) == is_remote(incomplete)]


def _marked_paths(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Complete a path that is local unless it starts with ``NAME:`` or ``:``."""
    if is_remote(incomplete):
        return _server_paths(ctx, incomplete)
    prefixes = _server_names(ctx, incomplete, ":") if incomplete else []
    names = [] if "/" in incomplete else [name for name in os.listdir() if name.startswith(incomplete)]
    if not prefixes and not any(map(is_remote, names)):
        return _local_paths(ctx, incomplete)
    # A shell offers either its own file names or a list, so the list includes them.
    local = sorted(name + "/" * os.path.isdir(name) for name in names if not is_remote(name))
    return prefixes + _matching(local, incomplete)


def _is_first(ctx: click.Context) -> bool:
    return not any(
        ctx.get_parameter_source(each.name or "") is ParameterSource.COMMANDLINE and ctx.params.get(each.name or "")
        for each in ctx.command.params
        if isinstance(each, click.Argument)
    )


def _get_paths(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Complete a remote source, or after the first one also the local target."""
    return (_remote_paths if _is_first(ctx) else _marked_paths)(ctx, incomplete)


def _put_paths(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Complete a local source, or after the first one also the remote target."""
    if _is_first(ctx):
        return _local_paths(ctx, incomplete)
    return (_server_paths(ctx, incomplete) if incomplete.startswith("/") else []) or _marked_paths(ctx, incomplete)


_ARGUMENTS: dict[str, Complete] = {
    "get": _get_paths,
    "put": _put_paths,
    "sync": _marked_paths,
    "whoami": _server_names,
}
"""The completers for all arguments of a command."""
_PARAMETERS: dict[str, Complete] = {
    "--server": _server_names,
    "login --name": _server_names,
    "upload list --name": _server_names,
    "upload delete --name": _server_names,
    "grant level": _levels,
    "--share-with": _subject_levels,
    "trash restore --to": _server_paths,
    "key create --path": _server_paths,
    "webhook add --path": _server_paths,
    "--config": _local_paths,
    "--token-file": _local_paths,
    "--import": _local_paths,
    "import source": _local_paths,
}
"""The completers for a parameter of one command, or of all commands."""


def add_completers(command: click.Command, name: str) -> None:
    """
    Give the text parameters of a command their completers.

    :param name: the command as the user types it, without ``callfs``.
    """
    for parameter in command.params:
        key, metavar = max(parameter.opts, key=len), parameter.metavar or ""
        complete = (
            (_ARGUMENTS.get(name) if isinstance(parameter, click.Argument) else None)
            or _PARAMETERS.get(f"{name} {key}", _PARAMETERS.get(key))
            or (_remote_paths if "[NAME:]" in metavar else _local_paths if metavar == "FILE" else None)
        )
        if complete is not None and parameter.type is click.STRING:
            parameter.type = CompletedText(complete)
