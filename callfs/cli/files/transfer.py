"""``callfs get`` and ``callfs put``: transfer files between this machine and a server."""

__lazy_modules__ = ["callfs.cli.files.browse"]

import errno
import os
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any

import click

from callfs.cli.files.browse import write_to_stdout
from callfs.cli.files.common import implied_option, jobs_option, printable
from callfs.cli.files.copiers import Downloader, Uploader
from callfs.cli.files.excludes import (
    Excludes,
    check_below_roots,
    exclude_from_option,
    given_patterns,
    is_sync_state,
)
from callfs.cli.files.failures import (
    STATUS_HELP,
    NameCollision,
    Skipped,
    UsageFailure,
    attempt_all,
    hint,
    report_failures,
)
from callfs.cli.files.home_hint import home_instead_of, suggest_home_if_denied
from callfs.cli.files.local_arguments import local_argument, local_sources
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.local_writes import LocalWrites
from callfs.cli.files.remote_paths import (
    RemotePath,
    Servers,
    check_unique_names,
    is_remote,
    parse,
    require_target,
)
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.sync import Report, Synchronizer, SyncOptions
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item, Tree
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import is_recording, json_report, record_item
from callfs.client.files import find
from callfs.client.readers import PRIVATE
from callfs.paths import fold
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import is_directory, lexists
from callfs.runtime.portable import checked_path

STDIO = "-"

_recursive_option = implied_option("-r", "-R", "--recursive", help="Copy directories recursively (always on).")


_exclude_option = click.option(
    "--exclude",
    "excludes",
    multiple=True,
    metavar="PATTERN",
    help="Skip the sources and their entries that match, such as '*.tmp' or 'cache/'. Can be repeated.",
)
_dry_run_option = click.option(
    "-n", "--dry-run", is_flag=True, help="Show what would be copied, and change nothing."
)


def default_modes_option[F: Callable[..., Any]](function: F) -> F:
    """Add the ``--default-modes`` option to a command."""
    return click.option(
        "--default-modes", is_flag=True, help="Do not make the copies of private files and directories private."
    )(function)


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, required=True, metavar="[NAME:]SOURCE... [TARGET]")
@_exclude_option
@exclude_from_option
@_dry_run_option
@default_modes_option
@_recursive_option
@jobs_option
@json_report("changes")
def get(
    sources: tuple[str, ...],
    excludes: tuple[str, ...],
    exclude_files: tuple[str, ...],
    dry_run: bool,
    default_modes: bool,
    jobs: int | None,
) -> None:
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
        excludes = given_patterns(excludes, exclude_files)
        *patterns, destination = sources if len(sources) > 1 else (*sources, ".")
        check_not_empty(destination)
        if is_remote(destination) and ":/" in destination and not os.path.lexists(destination.partition("/")[0]):
            raise UsageFailure(
                f"the last argument is the local TARGET, but {destination} is a path on a server; add a local "
                "directory such as '.', or use 'callfs cp' to copy on servers"
            )
        destination = local_argument(destination)
        servers = Servers()
        remotes = servers.glob_all(patterns, failures)
        if destination == STDIO:
            if excludes or dry_run or is_recording():
                raise UsageFailure("--exclude, --dry-run and --json cannot be combined with the TARGET '-'")
            write_to_stdout(servers, remotes, failures)
            return
        require_disk(destination)
        target_is_directory = destination.endswith("/") or is_directory(Path(destination))
        has_several = len(remotes) > 1 or len(set(patterns)) > 1
        if has_several and not target_is_directory:
            raise UsageFailure(
                f"{destination} is not a directory; multiple sources require a directory as the target"
            )
        check_unique_names(remote.name for remote in remotes)
        copies = [f"{_as_directory(destination)}{remote.name}" for remote in remotes if target_is_directory]
        check_below_roots(excludes, [destination, *copies])
        if has_several:
            destination = _as_directory(destination)
        options = SyncOptions(
            keep_private=not default_modes, dry_run=dry_run, report_root=True, excludes=Excludes(excludes)
        )
        similar: dict[str, list[str]] = {}
        writes = LocalWrites()
        has_overlap = not all(remote.name for remote in remotes)  # a source without a name fills TARGET itself

        def look_up(remote: RemotePath) -> tuple[RemoteTree, Item]:
            opened = servers.open_source(remote, will_walk=has_several)
            servers.is_hidden(remote)  # caches the modes of the ancestors
            return opened

        with TransferPool(jobs, failures) as pool:
            for remote, (source, root) in attempt_all(look_up, remotes, pool.report_error, jobs=pool.jobs):
                with pool.continuing(remote.path):
                    earlier = similar.setdefault(fold(remote.name), [])
                    if earlier or (has_overlap and remote != remotes[0]):
                        pool.drain()
                    if earlier:
                        _check_distinct(destination, remote.name, earlier)
                    earlier.append(remote.name)
                    _get(servers, remote, source, root, destination, target_is_directory, pool, options, writes)


def _check_distinct(directory: str, name: str, earlier: list[str]) -> None:
    """Check that a name does not resolve to an entry that an earlier source with a similar name was saved as."""
    if lexists(checked_path(directory, name)) and not {name, *earlier} <= set(os.listdir(directory)):
        raise NameCollision


def _get(
    servers: Servers,
    remote: RemotePath,
    source: RemoteTree,
    root: Item,
    destination: str,
    target_is_directory: bool,
    pool: TransferPool,
    options: SyncOptions,
    writes: LocalWrites,
) -> None:
    if _is_excluded(remote.name, root, options):
        _note_excluded(remote.path, pool)
        return
    into = target_is_directory and not (root.is_directory and _has_same_name(destination, remote.name))
    if is_sync_state(remote.name if into else Path(destination).name):
        raise Skipped("skipped because a two-way sync keeps its state under that name; choose another name")
    directory = Path(destination) if into else Path(destination).parent
    with hint(FileExistsError, "it is not a directory, so choose another target"):
        if not options.dry_run:
            directory.mkdir(parents=True, exist_ok=True)
        elif lexists(directory) and not is_directory(directory):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(directory))
    synchronizer = Synchronizer(
        Downloader(source, LocalTree(destination, writes=writes)), pool, options, _reporter(source, options)
    )
    synchronizer.run(
        root, remote.name if into else "", inherited=servers.copy_intent(remote), merge=into and not remote.name
    )


def _is_excluded(name: str, root: Item, options: SyncOptions) -> bool:
    """Return whether a source's name, as the user wrote it, matches ``--exclude``."""
    return name != ".." and options.excludes.matches_name(name, root.is_directory)


def _note_excluded(source: str, pool: TransferPool) -> None:
    pool.note(f"skipped {source} because its name matches --exclude")


def _reporter(source: Tree, options: SyncOptions) -> Report | None:
    """Return the callback that lists the changes of ``get`` or ``put``, if they are wanted."""
    if not (options.dry_run or is_recording()):
        return None

    def report(action: str, item: Item) -> None:
        # A copy is named by its source. Other actions have a path that is relative to the target.
        path = (source.locate(item.path).rstrip("/") or "/") if action == "copy" else item.path
        kind, size = ("directory", 0) if item.is_directory else ("file", item.size)
        record_item("changes", action=action, path=path, type=kind, size=size)
        if not is_recording():
            click.echo(f"{action:6}  {printable(path).rstrip('/')}{'/' * item.is_directory}")

    return report


@click.command(epilog=STATUS_HELP)
@click.argument("sources", nargs=-1, metavar="SOURCE...")
@click.argument("target", required=False, metavar="[NAME:]TARGET")
@click.option(
    "-t", "--type", "content_type", help="Content type. By default it is guessed from the file extension."
)
@click.option("--private", is_flag=True, help="Make the uploads private, including the files that they replace.")
@click.option("--no-overwrite", is_flag=True, help="Fail for every file that exists, even if it is identical.")
@click.option("--if-match", metavar="ETAG", help="Replace one file only if it still has this entity tag.")
@click.option("--if-private", metavar="DIR", help="Upload files only while this directory above them is private.")
@_exclude_option
@exclude_from_option
@_dry_run_option
@default_modes_option
@_recursive_option
@jobs_option
@json_report("changes")
def put(
    sources: tuple[str, ...],
    target: str | None,
    content_type: str | None,
    private: bool,
    no_overwrite: bool,
    if_match: str | None,
    if_private: str | None,
    excludes: tuple[str, ...],
    exclude_files: tuple[str, ...],
    dry_run: bool,
    default_modes: bool,
    jobs: int | None,
) -> None:
    """
    Upload local files and directories to a server.

    If TARGET is an existing directory or ends with '/', the sources are placed in it. Otherwise TARGET is the new
    name. A SOURCE of '-' means standard input.

    If a directory of the same name already exists, the upload continues into it and skips unchanged files. Other
    existing files are overwritten, and keep their readers. In a home or a share, local modes make nothing private;
    use --private. Elsewhere, a new entry is private if other local users cannot read its source.
    """
    exit_on_signals("put")
    with report_failures("put") as failures:
        excludes = given_patterns(excludes, exclude_files)
        example = "/"
        if target and not sources and (home := home_instead_of(Servers(), parse("/"))):
            example = _as_directory(home.path)
        target = require_target("put", sources, target, f"{example}NAME" if target == STDIO else example)
        check_not_empty(*sources)
        sources = local_sources(sources)
        check_below_roots(excludes, sources)
        if private and default_modes:
            raise UsageFailure("--private cannot be combined with --default-modes")
        remote = parse(target)
        _check_conditions(sources, no_overwrite, if_match, if_private)
        if dry_run and (no_overwrite or if_match is not None or if_private is not None):
            raise UsageFailure("--dry-run cannot be combined with a condition, which only an upload can check")
        if if_match is not None and if_match != "*" and '"' not in if_match:
            if_match = f'"{if_match}"'  # a shell removes the quotes of a pasted tag
        servers = Servers()
        suggest_home_if_denied(failures, servers, remote)
        client = servers.client(remote)
        existing = None if remote.path.endswith("/") else find(client, remote.path)
        target_is_directory = remote.path.endswith("/") or (existing is not None and existing.is_directory)
        is_new = existing is None and not target_is_directory
        if len(sources) > 1 and not target_is_directory:
            raise UsageFailure(
                f"{remote.path} is not a directory; multiple sources require a directory as the target"
            )
        if STDIO in sources and target_is_directory:
            raise UsageFailure("an upload from standard input needs a file name; specify the full target path")
        if STDIO in sources and (excludes or dry_run):
            raise UsageFailure("--exclude and --dry-run cannot be combined with the SOURCE '-'")
        names = {_canonical_source(Path(source)): source for source in sources}
        check_unique_names(path.name for path in names)
        if if_private is not None:
            _check_above(if_private, remote.path, target_is_directory)
        if len(names) > 1:
            remote = RemotePath(remote.server, _as_directory(remote.path))
        options = SyncOptions(
            keep_private=not default_modes,
            keep_readers=not private,
            may_be_download=not private,
            is_privacy_requested=private,
            skip_unchanged=not no_overwrite and if_match is None and if_private is None,
            dry_run=dry_run,
            report_root=True,
            excludes=Excludes(excludes),
        )
        with TransferPool(jobs, failures) as pool:
            if STDIO in sources:
                client.write(
                    remote.path,
                    sys.stdin.buffer,
                    content_type=content_type,
                    private=private,
                    overwrite=not no_overwrite,
                    if_match=if_match,
                    if_private=if_private or servers.target_tree(remote).private_above(""),
                    progress=pool.meter.add_bytes,
                )
                record_item("changes", action="copy", path=STDIO, type="file", size=None)
                return

            def prepare(path: Path) -> Callable[[], None]:
                source = names[path]
                require_disk(source)
                tree = LocalTree(source, is_source=True)
                with hint(FileNotFoundError if is_remote(source) else (), "SOURCE must be a local path"):
                    root = tree.stat("")
                if _is_excluded(Path(source).name, root, options):
                    return partial(_note_excluded, source, pool)
                into = target_is_directory and not (root.is_directory and _has_same_name(remote.path, path.name))
                destination = servers.target_tree(
                    RemotePath(remote.server, remote.join(path.name)) if into else remote
                )
                uploader = Uploader(
                    tree, destination, pool.note, content_type, not no_overwrite, if_match, if_private
                )
                synchronizer = Synchronizer(uploader, pool, options, _reporter(tree, options))
                return synchronizer.prepare(root, inherited=PRIVATE if private else None, is_new=is_new)

            for path, run in attempt_all(
                prepare, names, pool.report_error, label=names.__getitem__, jobs=pool.jobs
            ):
                with pool.continuing(names[path]):
                    run()


def _check_conditions(
    sources: Sequence[str], no_overwrite: bool, if_match: str | None, if_private: str | None
) -> None:
    """Reject the conditions of ``put`` that cannot hold, or that would not cover all that it writes."""
    if "" in (if_match, if_private):
        raise UsageFailure("--if-match and --if-private need a value that is not empty")
    if if_match is not None and no_overwrite:
        raise UsageFailure("--if-match cannot be combined with --no-overwrite")
    has_directory = any(source != STDIO and is_directory(Path(source)) for source in sources)
    if if_match is not None and (len(sources) > 1 or has_directory):
        raise UsageFailure("--if-match applies to one file; give a single file as SOURCE")
    if if_private is not None and has_directory:
        raise UsageFailure("--if-private applies to files; to upload a directory privately, use --private")


def _check_above(directory: str, target: str, target_is_directory: bool) -> None:
    """Reject an ``--if-private`` directory that would not contain the uploaded files."""
    parent = PurePosixPath("/", target) if target_is_directory else PurePosixPath("/", target).parent
    if not parent.is_relative_to(PurePosixPath("/", directory)):
        raise UsageFailure(f"{directory} is not above {target}; --if-private needs a directory above the files")


def check_not_empty(*paths: str) -> None:
    """Reject an empty argument, which usually comes from an unset shell variable."""
    if "" in paths:
        raise UsageFailure("a local path is empty; use '.' for the current directory")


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
