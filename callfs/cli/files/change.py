"""``callfs cp``, ``mv``, ``rm`` and ``mkdir``: change what a server has, without moving bytes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from posixpath import normpath

import click

from callfs.cli.files.outcome import STATUS_HELP, Failures, UsageFailure, reported
from callfs.cli.files.places import Place, Servers, check_names, parse
from callfs.cli.files.trees import server_items
from callfs.client import ApiError, Client, FileNotFound


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE...")
@click.argument("target", metavar="[NAME:]TARGET")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Directories with all that is in them.")
@click.option("-f", "--force", is_flag=True, help="Replace files that are there.")
def cp(sources: tuple[str, ...], target: str, recursive: bool, force: bool) -> None:
    """
    Copy files on a server, or from one server to another.

    Into TARGET if that is a directory, or ends with '/'; else TARGET is the new name.
    """
    with reported("cp") as failures:
        servers = Servers()
        for source, destination in _pairs(servers, sources, parse(target)):
            entry = servers.client(source).stat(source.path)
            if entry.is_directory and not recursive:
                raise UsageFailure(f"{entry.path} is a directory: -r copies it")
            if not entry.is_directory:
                _copy(servers, source, destination, force)
                continue
            if _is_inside(servers, destination, source):
                raise UsageFailure(f"{entry.path} can't be copied into itself")
            servers.client(destination).mkdir(destination.path)
            for each in server_items(servers.client(source), normpath(entry.path).rstrip("/"), failures.add):
                there = Place(destination.server, destination.below(each.path))
                if each.is_directory:
                    servers.client(there).mkdir(there.path)
                else:
                    _copy(servers, Place(source.server, source.below(each.path)), there, force)


def _is_inside(servers: Servers, place: Place, directory: Place) -> bool:
    """Whether a place is a directory, or in it: what is copied there would be found and copied again and again."""
    if servers.client(place).url != servers.client(directory).url:
        return False
    return f"{normpath(place.path)}/".startswith(f"{normpath(directory.path).rstrip('/')}/")


def _copy(servers: Servers, source: Place, target: Place, force: bool) -> None:
    if source.server == target.server:
        servers.client(source).copy(source.path, target.path, overwrite=force)
        return
    with servers.client(source).open(source.path) as file:
        kind = file.entry.content_type
        servers.client(target).write(target.path, file, content_type=kind, overwrite=force)


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE...")
@click.argument("target", metavar="[NAME:]TARGET")
@click.option("-f", "--force", is_flag=True, help="Replace files that are there.")
def mv(sources: tuple[str, ...], target: str, force: bool) -> None:
    """
    Move or rename files and directories on a server, however much is in them, in one step.

    Into TARGET if that is a directory, or ends with '/'; else TARGET is the new name.
    """
    with reported("mv"):
        servers = Servers()
        for source, destination in _pairs(servers, sources, parse(target)):
            servers.the_client(source, destination).move(source.path, destination.path, overwrite=force)


def _pairs(servers: Servers, sources: tuple[str, ...], target: Place) -> list[tuple[Place, Place]]:
    """Each source with its new path."""
    found = list(dict.fromkeys(place for text in sources for place in servers.matching(parse(text))))
    if target.path.endswith("/") or is_directory(servers.client(target), target.path):
        check_names(each.name for each in found)
        return [(each, Place(target.server, target.below(each.name))) for each in found]
    if len(found) > 1:
        raise UsageFailure(f"{target.path} isn't a directory: several things can't all get this name")
    return [(each, target) for each in found]


def is_directory(client: Client, path: str) -> bool:
    """Whether a directory is there."""
    try:
        return client.stat(path).is_directory
    except FileNotFound:
        return False


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
@click.option("-r", "-R", "--recursive", is_flag=True, help="Directories with all that is in them.")
@click.option("-f", "--force", is_flag=True, help="What isn't there is no error.")
def rm(paths: tuple[str, ...], recursive: bool, force: bool) -> None:
    """Delete files and empty directories on a server. '*' and '?' stand for names."""
    with reported("rm") as failures:
        servers = Servers()
        for text in paths:
            with _told(failures, force):
                for place in list(servers.matching(parse(text))):
                    # One that is full, or that another client has removed meanwhile, doesn't keep the others.
                    with _told(failures, force):
                        servers.client(place).remove(place.path, recursive=recursive)


@contextmanager
def _told(failures: Failures, force: bool) -> Iterator[None]:
    """Go on when something isn't there or can't be removed, and tell it unless that is no error."""
    try:
        yield
    except ApiError as error:
        if not (force and isinstance(error, FileNotFound)):
            failures.add(error)


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
def mkdir(paths: tuple[str, ...]) -> None:
    """Make directories on a server, and those above them; one that is there is no error."""
    with reported("mkdir"):
        servers = Servers()
        for text in paths:
            place = parse(text)
            servers.client(place).mkdir(place.path)
