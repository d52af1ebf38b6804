"""``callfs sync``: makes a directory match another, once or continuously."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from callfs.cli.files.common import jobs_option, json_option, print_json, printable
from callfs.cli.files.copiers import Uploader
from callfs.cli.files.excludes import (
    ExcludeOptions,
    Excludes,
    check_below_roots,
    exclude_from_option,
    given_patterns,
)
from callfs.cli.files.failures import FAILURE_STATUS, STATUS_HELP, Failures, UsageFailure, report_failures
from callfs.cli.files.home_hint import suggest_home_if_denied
from callfs.cli.files.local_arguments import local_argument
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_paths import RemotePath, Servers, is_remote, parse
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.sync import Report, Synchronizer, SyncOptions, SyncTotals
from callfs.cli.files.transfer import check_not_empty, default_modes_option
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item, Tree
from callfs.cli.files.undo import rollback_hint
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.output import count_text, size_text
from callfs.cli.syncing.start import SourceCheck, start_watching, with_saved_excludes
from callfs.cli.syncing.state import store_of
from callfs.cli.syncing.task import Task
from callfs.runtime.disk_check import forget_disk, require_disk
from callfs.runtime.portable import WINDOWS


@click.command(epilog=STATUS_HELP)
@click.argument("source")
@click.argument("target", required=False)
@click.option(
    "--two-way", is_flag=True, help="Keep the local SOURCE and the remote TARGET equal, in both directions."
)
@click.option(
    "--resolve",
    type=click.Choice(["merge", "server", "apply", "share", "delete"]),
    help="With --two-way: go on as the message of a stopped or waiting sync suggests.",
)
@click.option(
    "--notify",
    metavar="COMMAND",
    help="With --two-way and --watch: go on beside a mass change, and run COMMAND with a message as its last "
    "argument when you are needed.",
)
@click.option(
    "--status", is_flag=True, help="Only show how the two-way sync of the local SOURCE is doing. Give no TARGET."
)
@click.option("--delete", is_flag=True, help="Delete entries in TARGET that are not in SOURCE.")
@click.option("--allow-empty", is_flag=True, help="With --delete: delete even if SOURCE contains no files.")
@click.option("--checksum", is_flag=True, help="Also compare the content of files with the same size and time.")
@click.option("--watch", is_flag=True, help="Keep running, and apply the changes of SOURCE as they happen.")
@click.option(
    "--forget",
    is_flag=True,
    help="Only make TARGET forget its source and position, to end a --watch for good or to accept another source.",
)
@click.option(
    "--exclude",
    "excludes",
    multiple=True,
    metavar="PATTERN",
    help="Neither copy nor delete matching entries, such as '*.tmp', 'cache/' or '/top/name'. Can be repeated. "
    "--two-way and --watch keep the patterns for later runs.",
)
@exclude_from_option
@click.option(
    "--drop-exclude",
    "dropped",
    multiple=True,
    metavar="PATTERN",
    help="Do not apply a pattern that an earlier run has kept. --two-way and --watch also stop keeping it. "
    "Can be repeated.",
)
@click.option(
    "--share",
    is_flag=True,
    help="Let the readers of an existing TARGET read the copy of a private SOURCE, except for its private entries.",
)
@default_modes_option
@click.option("-n", "--dry-run", is_flag=True, help="Show what would be done without changing anything.")
@click.option("-v", "--verbose", is_flag=True, help="Show each change.")
@json_option
@jobs_option
def sync(
    source: str,
    target: str | None,
    two_way: bool,
    resolve: str | None,
    notify: str | None,
    status: bool,
    delete: bool,
    allow_empty: bool,
    checksum: bool,
    watch: bool,
    forget: bool,
    excludes: tuple[str, ...],
    exclude_files: tuple[str, ...],
    dropped: tuple[str, ...],
    share: bool,
    default_modes: bool,
    dry_run: bool,
    verbose: bool,
    as_json: bool,
    jobs: int | None,
) -> None:
    """
    Synchronize the directory TARGET with SOURCE.

    One or both must be on a server: NAME:PATH, or :PATH for the default server.

    Files with the same size and modification time are assumed to be identical. If only the time differs, checksums
    are compared. Between servers, checksums are always compared, and types, tags and metadata are copied too.
    A file that the target knows to be damaged is copied again. Deletions happen last, and only if there were no
    errors.

    --checksum reads those local files too, and compares them with the SHA-256 that the server has recorded. A file
    that differs or has no recorded checksum is copied from SOURCE, even if SOURCE has the damaged one, so try
    --dry-run first. With --watch, all files are compared at the start, and then those that change in SOURCE.

    With --watch, SOURCE must be on a server. The command waits out outages, and a restart continues where it
    stopped. With --delete, it also repeats moves instead of copying their content again. A local TARGET has no
    history to protect it, and changes to it are undone only at the start.

    If SOURCE is private and TARGET has another owner or other grants, the copies are private. See --share.

    With --two-way, changes on either side are repeated on the other, including deletions and renames. If both have
    changed a file, both versions are kept. Replaced local files stay in SOURCE/.callfs-sync/trash for up to 30
    days. The sync stops with status 5 rather than trust a restored server, or repeat a mass change without
    --notify. The exit status of --status is 0 only if the sync is running, and nothing is waiting or failing.
    """
    if status:
        _show_status(source, as_json)
        return
    if target is None:
        raise click.UsageError("Missing argument 'TARGET'.")
    exit_on_signals("sync")
    with report_failures("sync") as failures:
        check_not_empty(source, target)
        source, target = (each if is_remote(each) else local_argument(each) for each in (source, target))
        if notify is not None and not (two_way and watch):
            raise UsageFailure("--notify requires --two-way and --watch")
        if dropped and (forget or not (two_way or is_remote(source))):
            raise UsageFailure(
                "--drop-exclude requires --two-way or a SOURCE on a server, and cannot be combined with --forget"
            )
        excludes = given_patterns(excludes, exclude_files)
        check_below_roots(excludes, [each for each in (source, target) if not is_remote(each)])
        patterns = ExcludeOptions(excludes, dropped)
        if two_way:
            one_way = {"--delete": delete, "--allow-empty": allow_empty, "--checksum": checksum, "--share": share}
            modes = {"--watch": watch, "--forget": forget, "--dry-run": dry_run, "--resolve": bool(resolve)}
            _check_two_way(source, target, one_way, modes)
            # It needs system calls that not every platform has, and its imports would slow down other commands.
            from callfs.cli.two_way import command

            request = command.Request(
                local=source,
                remote=parse(target),
                excludes=patterns,
                resolve=resolve,
                watch=watch,
                forget=forget,
                dry_run=dry_run,
                default_modes=default_modes,
                verbose=verbose,
                as_json=as_json,
                jobs=jobs,
                notify=notify,
            )
            command.run(request, failures)
            return
        if resolve:
            raise UsageFailure("--resolve requires --two-way")
        if not (is_remote(source) or is_remote(target)):
            raise UsageFailure(
                "at least one of SOURCE and TARGET must be on a server, written as NAME:PATH or :PATH"
            )
        if allow_empty and not delete:
            raise UsageFailure("--allow-empty requires --delete")
        for option, is_given in (("--watch", watch), ("--forget", forget), ("--share", share)):
            if is_given and not is_remote(source):
                raise UsageFailure(f"{option} requires a SOURCE on a server, written as NAME:PATH")
        if (watch or forget) and dry_run:
            raise UsageFailure(f"--dry-run cannot be combined with {'--forget' if forget else '--watch'}")
        options = SyncOptions(
            delete=delete,
            allow_empty=allow_empty,
            checksum=checksum,
            dry_run=dry_run,
            keep_private=not default_modes,
            keep_readers=not is_remote(source),
            may_be_download=not is_remote(source),
            mirror=watch or (is_remote(source) and is_remote(target)),
            excludes=Excludes(excludes),
            conflict_hint="use --delete to replace it",
        )
        report = (_report_json if as_json else _report) if verbose or dry_run or as_json else None
        for local in (each for each in (source, target) if not is_remote(each) and not forget):
            require_disk(local, remember=not dry_run)
        servers = Servers()
        if is_remote(target):
            suggest_home_if_denied(failures, servers, parse(target))
        if not is_remote(source):
            totals = _upload(servers, source, parse(target), options, jobs, report, failures)
        else:
            place = parse(target) if is_remote(target) else target
            task = Task(servers, parse(source), place, options, jobs, report, share)
            if forget:
                _forget(task, target, failures)
                return
            with task.naming_refusals():
                task = with_saved_excludes(task, patterns, failures)
                if watch:
                    start_watching(task, failures).run()
                totals = _run_once(task, failures)
        if not as_json:
            click.echo(_summary(totals, failures, dry_run))


def _show_status(local: str, as_json: bool) -> None:
    given = {name for name, value in click.get_current_context().params.items() if value}
    with report_failures("sync"):
        if WINDOWS:
            raise UsageFailure("--status is for --two-way, which does not run on Windows")
        if is_remote(local) or given - {"source", "status", "two_way", "as_json"}:
            raise UsageFailure(
                "--status takes only a local directory and --json, as in: callfs sync --status ~/Files"
            )
        from callfs.cli.two_way.status import show_status

        if not show_status(local, as_json=as_json):
            sys.exit(FAILURE_STATUS)


def _check_two_way(source: str, target: str, one_way: dict[str, bool], modes: dict[str, bool]) -> None:
    """Refuse the arguments and the given options that do not suit ``--two-way``."""
    if WINDOWS:
        raise UsageFailure("--two-way does not run on Windows; run it in WSL, or sync in one direction")
    if is_remote(source) or not is_remote(target):
        raise UsageFailure("--two-way needs a local directory and then a remote one, as in: ~/Files :/home/NAME")
    if option := next((name for name, is_given in one_way.items() if is_given), None):
        raise UsageFailure(f"{option} cannot be combined with --two-way")
    given = [name for name, is_given in modes.items() if is_given]
    if len(given) > 1 and given != ["--dry-run", "--resolve"]:
        raise UsageFailure(f"{given[1]} cannot be combined with {given[0]}; run the command once for each")


def _upload(
    servers: Servers,
    source: str,
    remote: RemotePath,
    options: SyncOptions,
    jobs: int | None,
    report: Report | None,
    failures: Failures,
) -> SyncTotals:
    tree = servers.target_tree(remote, checksums=options.checksum)
    with _undo_hint(remote, tree), TransferPool(jobs, failures) as pool:
        copier = Uploader(LocalTree(source, is_source=True), tree, pool.note)
        root = copier.source.stat("")
        if not root.is_directory:
            raise UsageFailure(f"{source} is not a directory; use 'callfs put' to copy a file")
        synchronizer = Synchronizer(copier, pool, options, report)
        synchronizer.run(root)
        synchronizer.delete()
    return synchronizer.totals


def _run_once(task: Task, failures: Failures) -> SyncTotals:
    check, tree = SourceCheck(task), task.target_tree()
    with _undo_hint(task.target, tree), TransferPool(task.jobs, failures) as pool:
        synchronizer = task.start(tree, pool)
        pool.drain()
        if not pool.is_aborted:
            check.confirm()
        synchronizer.delete()
    return synchronizer.totals


def _forget(task: Task, target: str, failures: Failures) -> None:
    if isinstance(task.target, str):
        forget_disk(task.target)
    if not store_of(task).forget():
        raise FileNotFoundError(f"{target} has no sync to forget")
    failures.note(f"{target} has forgotten its source; its files are unchanged, and the next sync starts anew")


@contextmanager
def _undo_hint(target: RemotePath | str, tree: Tree) -> Iterator[None]:
    """Print how to undo the deletions of the block, even if it is aborted."""
    try:
        yield
    finally:
        if isinstance(target, RemotePath) and isinstance(tree, RemoteTree) and tree.retained:
            click.echo(rollback_hint(target, tree.retained), err=True)


def _report(action: str, item: Item) -> None:
    click.echo(f"{action:6}  {printable(item.path)}{'/' if item.is_directory else ''}")


def _report_json(action: str, item: Item) -> None:
    kind, size = ("directory", 0) if item.is_directory else ("file", item.size)
    print_json(action=action, path=item.path, type=kind, size=size)


def _summary(totals: SyncTotals, failures: Failures, dry_run: bool) -> str:
    counts = totals.counts
    text = (
        f"{count_text(counts['copied'], 'file')} copied ({size_text(totals.bytes_copied)}), "
        f"{counts['deleted']} deleted, {counts['same']} unchanged"
    )
    if counts["updated"]:
        text += f", {counts['updated']} with new attributes"
    if counts["restricted"]:
        text += f", {counts['restricted']} made private"
    if failures:
        text += "; some entries were skipped or failed"
    return f"Dry run, nothing was changed. The result would be: {text}." if dry_run else f"{text}."
