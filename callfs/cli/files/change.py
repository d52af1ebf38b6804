"""``callfs cp``, ``mv``, ``rm`` and ``mkdir``: modify files on a server without involving local files."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from posixpath import normpath

import click

from callfs.cli.files.failures import STATUS_HELP, Failures, UsageFailure, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers, check_unique_names, parse
from callfs.cli.files.trees import server_items
from callfs.client import ApiError, Client, FileNotFound


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE...")
@click.argument("target", metavar="[NAME:]TARGET")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Copy directories recursively.")
@click.option("-f", "--force", is_flag=True, help="Overwrite existing files.")
def cp(sources: tuple[str, ...], target: str, recursive: bool, force: bool) -> None:
    """
    Copy files on a server, or from one server to another.

    If TARGET is a directory or ends with '/', the sources are copied into it. Otherwise TARGET is the new name.
    """
    with report_failures("cp") as failures:
        servers = Servers()
        for source, destination in _pairs(servers, sources, parse(target)):
            entry = servers.client(source).stat(source.path)
            if entry.is_directory and not recursive:
                raise UsageFailure(f"{entry.path} is a directory; use -r to copy it")
            if not entry.is_directory:
                _copy(servers, source, destination, force)
                continue
            if _is_inside(servers, destination, source):
                raise UsageFailure(f"cannot copy {entry.path} into itself")
            servers.client(destination).mkdir(destination.path)
            for each in server_items(servers.client(source), normpath(entry.path).rstrip("/"), failures.add):
                copy_to = RemotePath(destination.server, destination.join(each.path))
                if each.is_directory:
                    servers.client(copy_to).mkdir(copy_to.path)
                else:
                    _copy(servers, RemotePath(source.server, source.join(each.path)), copy_to, force)


def _is_inside(servers: Servers, remote: RemotePath, directory: RemotePath) -> bool:
    """Return whether a path is the directory or lies inside it. Copying there would recurse endlessly."""
    if servers.client(remote).url != servers.client(directory).url:
        return False
    return f"{normpath(remote.path)}/".startswith(f"{normpath(directory.path).rstrip('/')}/")


def _copy(servers: Servers, source: RemotePath, target: RemotePath, force: bool) -> None:
    if source.server == target.server:
        servers.client(source).copy(source.path, target.path, overwrite=force)
        return
    with servers.client(source).open(source.path) as file:
        content_type = file.entry.content_type
        servers.client(target).write(target.path, file, content_type=content_type, overwrite=force)


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE...")
@click.argument("target", metavar="[NAME:]TARGET")
@click.option("-f", "--force", is_flag=True, help="Overwrite existing files.")
def mv(sources: tuple[str, ...], target: str, force: bool) -> None:
    """
    Move or rename files and directories on a server.

    Each move is atomic, regardless of the size of the directory. If TARGET is a directory or ends with '/', the
    sources are moved into it. Otherwise TARGET is the new name.
    """
    with report_failures("mv"):
        servers = Servers()
        for source, destination in _pairs(servers, sources, parse(target)):
            servers.common_client(source, destination).move(source.path, destination.path, overwrite=force)


def _pairs(servers: Servers, sources: tuple[str, ...], target: RemotePath) -> list[tuple[RemotePath, RemotePath]]:
    """Pair each source with its destination path."""
    matches = list(dict.fromkeys(remote for text in sources for remote in servers.glob(parse(text))))
    if target.path.endswith("/") or is_directory(servers.client(target), target.path):
        check_unique_names(each.name for each in matches)
        return [(each, RemotePath(target.server, target.join(each.name))) for each in matches]
    if len(matches) > 1:
        raise UsageFailure(f"{target.path} is not a directory; multiple sources require a directory as the target")
    return [(each, target) for each in matches]


def is_directory(client: Client, path: str) -> bool:
    """Return whether the path is an existing directory."""
    try:
        return client.stat(path).is_directory
    except FileNotFound:
        return False


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Delete directories and their contents.")
@click.option("-f", "--force", is_flag=True, help="Ignore paths that do not exist.")
def rm(paths: tuple[str, ...], recursive: bool, force: bool) -> None:
    """Delete files and empty directories on a server. Paths can contain the wildcards '*' and '?'."""
    with report_failures("rm") as failures:
        servers = Servers()
        for text in paths:
            with _report_and_continue(failures, force):
                for remote in list(servers.glob(parse(text))):
                    # Continue with the rest if a directory is not empty or another client has already removed the
                    # path.
                    with _report_and_continue(failures, force):
                        servers.client(remote).remove(remote.path, recursive=recursive)


@contextmanager
def _report_and_continue(failures: Failures, force: bool) -> Iterator[None]:
    """Report an API error and continue. With ``force``, a missing path is not reported."""
    try:
        yield
    except ApiError as error:
        if not (force and isinstance(error, FileNotFound)):
            failures.add(error)


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
def mkdir(paths: tuple[str, ...]) -> None:
    """Create directories on a server, including missing parents. An existing directory is not an error."""
    with report_failures("mkdir"):
        servers = Servers()
        for text in paths:
            remote = parse(text)
            servers.client(remote).mkdir(remote.path)
