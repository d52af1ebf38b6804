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
from callfs.cli.files.failures import STATUS_HELP, Failures, UsageFailure, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers, check_unique_names, is_remote, parse
from callfs.cli.files.sync import LocalToRemote, RemoteToLocal, SyncDirection, Synchronizer, SyncTotals
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.output import size_text
from callfs.client import ApiError, Client

STDIO = "-"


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
    exit_on_signals("get")
    with report_failures("get") as failures:
        *patterns, destination = sources if len(sources) > 1 else (*sources, ".")
        servers = Servers()
        remotes = list(dict.fromkeys(found for text in patterns for found in servers.glob(parse(text))))
        if destination == STDIO:
            for remote in remotes:
                with servers.client(remote).open(remote.path) as file:
                    shutil.copyfileobj(file, sys.stdout.buffer, 256 * 1024)
            sys.stdout.buffer.flush()
            return
        target_is_directory = destination.endswith("/") or Path(destination).is_dir()
        if len(remotes) > 1 and not target_is_directory:
            raise UsageFailure(
                f"{destination} is not a directory; multiple sources require a directory as the target"
            )
        check_unique_names(remote.name for remote in remotes)
        if len(remotes) > 1:
            destination = _as_directory(destination)
        with TransferPool(jobs, failures) as pool:
            for remote in remotes:
                with _report_and_continue(pool):
                    _get(servers.client(remote), remote, destination, target_is_directory, pool)


def _get(
    client: Client, remote: RemotePath, destination: str, target_is_directory: bool, pool: TransferPool
) -> None:
    entry = client.stat(remote.path)
    into = target_is_directory and not (entry.is_directory and _has_same_name(destination, remote.name))
    target = Path(destination, remote.name) if into else Path(destination)
    if entry.is_directory:
        target.mkdir(parents=True, exist_ok=True)
        _copy_tree(RemoteToLocal(client, str(target), remote.path.rstrip("/")), pool)
    else:
        target.parent.mkdir(parents=True, exist_ok=True)
        pool.submit(remote.path, entry.size, partial(_with_progress, client.download, remote.path, target))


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
    exit_on_signals("put")
    with report_failures("put") as failures:
        remote = parse(target)
        client = Servers().client(remote)
        target_is_directory = remote.path.endswith("/") or is_directory(client, remote.path)
        if len(sources) > 1 and not target_is_directory:
            raise UsageFailure(
                f"{remote.path} is not a directory; multiple sources require a directory as the target"
            )
        if STDIO in sources and target_is_directory:
            raise UsageFailure("an upload from standard input needs a file name; specify the full target path")
        names = {_canonical_source(Path(source)): source for source in sources}
        check_unique_names(path.name for path in names)
        if len(names) > 1:
            remote = RemotePath(remote.server, _as_directory(remote.path))
        with TransferPool(jobs, failures) as pool:
            for path, source in names.items():
                if source == STDIO:
                    client.write(
                        remote.path, sys.stdin.buffer, content_type=content_type, progress=pool.meter.add_bytes
                    )
                    continue
                with _report_and_continue(pool):
                    upload = partial(client.upload, content_type=content_type)
                    _put(client, upload, source, path.name, remote, target_is_directory, pool)


def _put(
    client: Client,
    upload: Callable[..., object],
    source: str,
    name: str,
    remote: RemotePath,
    target_is_directory: bool,
    pool: TransferPool,
) -> None:
    local = Path(source)
    into = target_is_directory and not (local.is_dir() and _has_same_name(remote.path, name))
    path = remote.join(name) if into else remote.path
    if local.is_dir():
        client.mkdir(path)
        _copy_tree(LocalToRemote(client, source, path), pool)
    else:
        pool.submit(source, local.stat().st_size, partial(_with_progress, upload, local, path))


@contextmanager
def _report_and_continue(pool: TransferPool) -> Iterator[None]:
    """Report an error on one source and continue with the others."""
    try:
        yield
    except (ApiError, OSError) as error:
        pool.report_error(error)


def _has_same_name(target: str, name: str) -> bool:
    """
    Return whether the target has the source directory's name. If so, they are merged, so that a rerun resumes.
    """
    return not target.endswith("/") and target.rpartition("/")[2] == name


def _as_directory(directory: str) -> str:
    """
    Add a trailing slash so that each source goes into the target. Merging one with it could displace the others.
    """
    return f"{directory.rstrip('/')}/"


def _canonical_source(source: Path) -> Path:
    """Return the canonical path of a source. A symlink keeps its name; '.' and '..' resolve to the directory's."""
    if source.name in ("", ".."):
        return Path(os.path.realpath(source))
    return Path(os.path.realpath(source.parent), source.name)


def _with_progress(transfer: Callable[..., object], source: object, target: object, progress: object) -> None:
    transfer(source, target, progress=progress)


def _copy_tree(direction: SyncDirection, pool: TransferPool) -> None:
    Synchronizer(direction, pool).run()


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
    exit_on_signals("sync")
    with report_failures("sync") as failures:
        direction = _direction(source, target)
        report = (_report_json if as_json else _report) if verbose or dry_run or as_json else None
        with TransferPool(jobs, failures) as pool:
            synchronizer = Synchronizer(direction, pool, report, delete=delete, dry_run=dry_run)
            synchronizer.run()
        with TransferPool(jobs, failures) as pool:
            synchronizer.delete(pool)
        if not as_json:
            click.echo(_summary(synchronizer.totals, failures, dry_run))


def _direction(source: str, target: str) -> SyncDirection:
    if is_remote(source) == is_remote(target):
        raise UsageFailure("exactly one of SOURCE and TARGET must be on a server, written as NAME:PATH or :PATH")
    remote: RemotePath = parse(source if is_remote(source) else target)
    client, root = Servers().client(remote), remote.path.rstrip("/")
    return RemoteToLocal(client, target, root) if is_remote(source) else LocalToRemote(client, source, root)


def _report(action: str, item: Item) -> None:
    click.echo(f"{action:6}  {printable(item.path)}{'/' if item.is_directory else ''}")


def _report_json(action: str, item: Item) -> None:
    print_json(action=action, path=item.path, type="directory" if item.is_directory else "file", size=item.size)


def _summary(totals: SyncTotals, failures: Failures, dry_run: bool) -> str:
    counts = totals.counts
    text = (
        f"{counts['copied']} {'file' if counts['copied'] == 1 else 'files'} copied "
        f"({size_text(totals.bytes_copied)}), {counts['deleted']} deleted, {counts['same']} unchanged"
    )
    if dry_run:
        return f"Dry run, nothing was changed. The result would be: {text}."
    return f"{text}; some operations failed." if failures else f"{text}."
