"""``callfs get``, ``callfs put`` and ``callfs sync``: files between this machine and a server."""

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
    Fetch files and directories from a server.

    With several arguments the last one is the local TARGET, else it is the current folder. A folder that is there,
    or a TARGET that ends with '/', gets the files into it; else TARGET is the new name. A folder of the same name
    is gone on with. '-' is standard output. '*' and '?' stand for names.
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
            raise UsageFailure(f"{to} isn't a folder: several things can't all get this name")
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
@click.option("-t", "--type", "content_type", help="Content type; by default what the name's ending says.")
@jobs_option
def put(sources: tuple[str, ...], target: str, content_type: str | None, jobs: int) -> None:
    """
    Store local files and folders on a server; '-' is standard input.

    A directory that is there, or a TARGET that ends with '/', gets the files into it; else TARGET is the new name.
    A directory of the same name is gone on with: what is there already isn't sent again. Other files are replaced.
    """
    end_on_signals("put")
    with reported("put") as failures:
        place = parse(target)
        client = Servers().client(place)
        folder = place.path.endswith("/") or is_directory(client, place.path)
        if len(sources) > 1 and not folder:
            raise UsageFailure(f"{place.path} isn't a directory: several things can't all get this name")
        if PIPE in sources and folder:
            raise UsageFailure("what comes from standard input needs a name: give the whole path")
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
    """Tell what is wrong with one of several things, without leaving the others undone."""
    try:
        yield
    except (ApiError, OSError) as error:
        crew.failed(error)


def _is_itself(target: str, name: str) -> bool:
    """Whether a folder is put where one of its name is: that one is meant, so that a second run goes on."""
    return not target.endswith("/") and target.rpartition("/")[2] == name


def _into(folder: str) -> str:
    """Mark a target so that each source goes into it: one that was merged with it could displace the others."""
    return f"{folder.rstrip('/')}/"


def _located(source: Path) -> Path:
    """Find one path for all ways to write a source. A link keeps its name; '.' and '..' get the folder's."""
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
@click.option("--delete", is_flag=True, help="Delete what is in TARGET and not in SOURCE.")
@click.option("-n", "--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("-v", "--verbose", is_flag=True, help="Show each change.")
@json_option
@jobs_option
def sync(source: str, target: str, delete: bool, dry_run: bool, verbose: bool, as_json: bool, jobs: int) -> None:
    """
    Make the directory TARGET like SOURCE. One of them is on a server: NAME:PATH, or :PATH for the usual server.

    Files of the same size and time are taken for the same; where only the time is another one, checksums decide.
    Deleting comes last, and only if nothing went wrong before.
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
        raise UsageFailure("one of the two is on a server, written NAME:PATH or :PATH, and the other one here")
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
        f"({size_text(tally.bytes_copied)}), {counts['deleted']} deleted, "
        f"{counts['same']} the same"
    )
    if dry_run:
        return f"Nothing was changed. It would be: {text}."
    return f"{text}; not all went well." if failures else f"{text}."
