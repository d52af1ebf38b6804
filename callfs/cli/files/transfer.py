"""``callfs get``, ``callfs put`` and ``callfs sync``: transfer files between this machine and a server."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click

from callfs.cli.files.change import is_directory
from callfs.cli.files.common import jobs_option, json_option, print_json, printable
from callfs.cli.files.crew import Crew
from callfs.cli.files.outcome import STATUS_HELP, Failures, UsageFailure, reported
from callfs.cli.files.places import Place, Servers, check_names, parse, says_server
from callfs.cli.files.sync import Downward, Synchronisation, Tally, Upward, Way
from callfs.cli.files.trees import Item
from callfs.cli.interrupt import end_on_signals
from callfs.cli.output import size_text
from callfs.client import ApiError, Client

PIPE = "-"


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE... [TARGET]")
@jobs_option
def get(sources: tuple[str, ...], jobs: int) -> None:
    """
    Download files and directories from a server.

    With more than one argument, the last is the local TARGET; the default is the current directory. If TARGET is an
    existing directory or ends with '/', the sources are placed in it. Otherwise TARGET is the new name. A TARGET of
    '-' means standard output.

    If a directory of the same name already exists, the download continues into it. SOURCE can contain the wildcards
    '*' and '?'.
    """
    end_on_signals("get")
    with reported("get") as failures:
        *froms, to = sources if len(sources) > 1 else (*sources, ".")
        servers = Servers()
        places = list(dict.fromkeys(found for text in froms for found in servers.matching(parse(text))))
        if to == PIPE:
            for place in places:
                with servers.client(place).open(place.path) as file:
                    shutil.copyfileobj(file, sys.stdout.buffer, 256 * 1024)
            sys.stdout.buffer.flush()
            return
        folder = to.endswith("/") or Path(to).is_dir()
        if len(places) > 1 and not folder:
            raise UsageFailure(f"{to} is not a directory; multiple sources require a directory as the target")
        check_names(place.name for place in places)
        if len(places) > 1:
            to = _into(to)
        with Crew(jobs, failures) as crew:
            for place in places:
                with _others_go_on(crew):
                    _get(servers.client(place), place, to, folder, crew)


def _get(client: Client, place: Place, to: str, folder: bool, crew: Crew) -> None:
    entry = client.stat(place.path)
    into = folder and not (entry.is_directory and _is_itself(to, place.name))
    target = Path(to, place.name) if into else Path(to)
    if entry.is_directory:
        target.mkdir(parents=True, exist_ok=True)
        _copy_tree(Downward(client, str(target), place.path.rstrip("/")), crew)
    else:
        target.parent.mkdir(parents=True, exist_ok=True)
        crew.do(place.path, entry.size, partial(_with_progress, client.download, place.path, target))


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="SOURCE...")
@click.argument("target", metavar="[NAME:]TARGET")
@click.option(
    "-t", "--type", "content_type", help="Content type. By default it is guessed from the file extension."
)
@jobs_option
def put(sources: tuple[str, ...], target: str, content_type: str | None, jobs: int) -> None:
    """
    Upload local files and directories to a server.

    If TARGET is an existing directory or ends with '/', the sources are placed in it. Otherwise TARGET is the new
    name. A SOURCE of '-' means standard input.

    If a directory of the same name already exists, the upload continues into it and skips unchanged files. Other
    existing files are overwritten.
    """
    end_on_signals("put")
    with reported("put") as failures:
        place = parse(target)
        client = Servers().client(place)
        folder = place.path.endswith("/") or is_directory(client, place.path)
        if len(sources) > 1 and not folder:
            raise UsageFailure(
                f"{place.path} is not a directory; multiple sources require a directory as the target"
            )
        if PIPE in sources and folder:
            raise UsageFailure("an upload from standard input needs a file name; specify the full target path")
        names = {_located(Path(source)): source for source in sources}
        check_names(path.name for path in names)
        if len(names) > 1:
            place = Place(place.server, _into(place.path))
        with Crew(jobs, failures) as crew:
            for path, source in names.items():
                if source == PIPE:
                    client.write(place.path, sys.stdin.buffer, content_type=content_type, progress=crew.meter.moved)
                    continue
                with _others_go_on(crew):
                    upload = partial(client.upload, content_type=content_type)
                    _put(client, upload, source, path.name, place, folder, crew)


def _put(
    client: Client, upload: Callable[..., object], source: str, name: str, place: Place, folder: bool, crew: Crew
) -> None:
    local = Path(source)
    into = folder and not (local.is_dir() and _is_itself(place.path, name))
    path = place.below(name) if into else place.path
    if local.is_dir():
        client.mkdir(path)
        _copy_tree(Upward(client, source, path), crew)
    else:
        crew.do(source, local.stat().st_size, partial(_with_progress, upload, local, path))


@contextmanager
def _others_go_on(crew: Crew) -> Iterator[None]:
    """Report an error on one source and continue with the others."""
    try:
        yield
    except (ApiError, OSError) as error:
        crew.failed(error)


def _is_itself(target: str, name: str) -> bool:
    """
    Return whether the target has the source directory's name. If so, they are merged, so that a rerun resumes.
    """
    return not target.endswith("/") and target.rpartition("/")[2] == name


def _into(folder: str) -> str:
    """
    Add a trailing slash so that each source goes into the target. Merging one with it could displace the others.
    """
    return f"{folder.rstrip('/')}/"


def _located(source: Path) -> Path:
    """Return the canonical path of a source. A symlink keeps its name; '.' and '..' resolve to the directory's."""
    if source.name in ("", ".."):
        return Path(os.path.realpath(source))
    return Path(os.path.realpath(source.parent), source.name)


def _with_progress(transfer: Callable[..., object], source: object, target: object, progress: object) -> None:
    transfer(source, target, progress=progress)


def _copy_tree(way: Way, crew: Crew) -> None:
    Synchronisation(way, crew).run()


@click.command(epilog=STATUS_HELP)
@click.argument("source")
@click.argument("target")
@click.option("--delete", is_flag=True, help="Delete entries in TARGET that are not in SOURCE.")
@click.option("-n", "--dry-run", is_flag=True, help="Show what would be done without changing anything.")
@click.option("-v", "--verbose", is_flag=True, help="Show each change.")
@json_option
@jobs_option
def sync(source: str, target: str, delete: bool, dry_run: bool, verbose: bool, as_json: bool, jobs: int) -> None:
    """
    Synchronize the directory TARGET with SOURCE.

    Exactly one of them must be on a server: NAME:PATH, or :PATH for the default server.

    Files with the same size and modification time are assumed to be identical. If only the time differs, checksums
    are compared. Deletions happen last, and only if there were no errors.
    """
    end_on_signals("sync")
    with reported("sync") as failures:
        way = _way(source, target)
        report = (_report_json if as_json else _report) if verbose or dry_run or as_json else None
        with Crew(jobs, failures) as crew:
            run = Synchronisation(way, crew, report, delete=delete, dry_run=dry_run)
            run.run()
        with Crew(jobs, failures) as crew:
            run.delete(crew)
        if not as_json:
            click.echo(_summary(run.tally, failures, dry_run))


def _way(source: str, target: str) -> Way:
    if says_server(source) == says_server(target):
        raise UsageFailure("exactly one of SOURCE and TARGET must be on a server, written as NAME:PATH or :PATH")
    place: Place = parse(source if says_server(source) else target)
    client, root = Servers().client(place), place.path.rstrip("/")
    return Downward(client, target, root) if says_server(source) else Upward(client, source, root)


def _report(what: str, item: Item) -> None:
    click.echo(f"{what:6}  {printable(item.path)}{'/' if item.is_directory else ''}")


def _report_json(what: str, item: Item) -> None:
    print_json(action=what, path=item.path, type="directory" if item.is_directory else "file", size=item.size)


def _summary(tally: Tally, failures: Failures, dry_run: bool) -> str:
    counts = tally.counts
    text = (
        f"{counts['copied']} {'file' if counts['copied'] == 1 else 'files'} copied "
        f"({size_text(tally.bytes_copied)}), {counts['deleted']} deleted, {counts['same']} unchanged"
    )
    if dry_run:
        return f"Dry run, nothing was changed. The result would be: {text}."
    return f"{text}; some operations failed." if failures else f"{text}."
