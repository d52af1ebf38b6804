"""Runs an import: walks the source on this thread, and imports its batches on others."""

import resource
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from functools import cache, partial
from itertools import batched

import click
from msgspec.structs import replace

from callfs import paths
from callfs.cli.connect import administrator_client
from callfs.cli.files.common import printable
from callfs.cli.files.failures import Failures, UsageFailure, continuing
from callfs.cli.files.private_copies import PrivateCopies
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath
from callfs.cli.files.sync import PUBLISHED_NOTE, WITHHELD_NOTE
from callfs.cli.files.undo import quoted
from callfs.cli.importing.batch_job import BatchJob
from callfs.cli.importing.batches import Batch, batches
from callfs.cli.importing.directory import DirectorySource
from callfs.cli.importing.node import Node
from callfs.cli.importing.plan import ImportOptions
from callfs.cli.importing.run import ImportRun
from callfs.cli.importing.source import Attributes, Source, SourceEntry
from callfs.cli.json_report import record
from callfs.cli.output import count_text, size_text
from callfs.client import CallFSError, Client, ContentChanged, FileNotFound
from callfs.client.readers import OTHER_USERS
from callfs.config.schema import Config
from callfs.errors import InvalidPath
from callfs.fs.imports.operations import MAX_OPERATIONS, Existing, MarkDirectory, Update, origin_mark
from callfs.model import DEFAULT_CONTENT_TYPE, ROOT_USER
from callfs.web.semantics.dates import is_representable

_QUEUED_BATCHES_PER_JOB = 4
_LINE_INTERVAL_SECONDS = 10.0
"""The time between progress lines if there is no terminal."""
_MAX_LISTED_OWNERS = 10
_TOTALS = ("copied", "bytes", "replaced", "updated", "unchanged", "removed")
_READERS_TIMEOUT_SECONDS = 10.0


def import_tree(
    config: Config, source: Source, destination: str, options: ImportOptions, failures: Failures
) -> None:
    """
    Import a source into the running node of a configuration, and print a summary.

    :param destination: the path of the copy. A single file goes into it if it is a directory or ends with a slash.
    :param failures: receives the errors of single entries. An error that ends the import is raised.
    """
    # The walk holds a descriptor for each level of a local tree.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    root = source.root()
    if root.mtime is not None and not is_representable(root.mtime):
        raise UsageFailure(f"the modification time of {source.locate('')} is outside the years 1 to 9999")
    with closing(Node(config)) as node, administrator_client(config) as client:
        path, directories = _resolve_destination(node, source, root, destination)
        default_owner = directories[-1].owner
        users = {ROOT_USER, *(user.id for user in client.users())}
        if options.owner is not None and options.owner not in users:
            raise UsageFailure(f"there is no user {options.owner}; `callfs user list` shows the users")
        ignores_modes = source.may_be_download and directories[-1].ignores_modes
        run = ImportRun(
            source,
            node,
            path,
            default_owner,
            options,
            failures,
            ProgressMeter(),
            users,
            ignores_modes,
        )
        run.meter.shows_partial_totals = False  # the walk is only a few batches ahead
        is_complete = False
        try:
            with run.meter:
                _import(run, root)
            is_complete = True
        finally:
            record(**{name: run.totals[name] for name in _TOTALS}, dry_run=options.dry_run, complete=is_complete)
            click.echo(_summary(run, is_complete))
            # The import may have stopped because the node has, so this client does not retry.
            with administrator_client(config, _READERS_TIMEOUT_SECONDS) as impatient:
                _note_merges(run, impatient)
                if not options.dry_run:
                    _note_private_entries(run, impatient, is_complete)
    for note in source.left_behind(options.excludes):
        failures.note(note)
    if count := run.totals["differing"]:
        failures.note(
            f"kept the attributes of {count} {'copy' if count == 1 else 'copies'}, such as {run.first_differing}, "
            "although they differ from the source; use --overwrite to replace them"
        )
    for owners, text in (
        (
            run.owners - users,
            "some owners are not users here; add them with `callfs user add --reuse-name`",
        ),
        (
            run.replaced_owners,
            f"some owners have invalid or reserved names, so new copies belong to {default_owner}",
        ),
    ):
        if owners:
            more = ", ..." if len(owners) > _MAX_LISTED_OWNERS else ""
            failures.note(f"{text}: {', '.join(sorted(owners)[:_MAX_LISTED_OWNERS])}{more}")


def _note_merges(run: ImportRun, client: Client) -> None:
    """Name the first directories with other readers that got readable and private entries from a private one."""
    for directory in sorted(run.merged):
        if readers := _other_readers(client, directory, run.options.owner):
            run.failures.note(PUBLISHED_NOTE.format(directory=directory, readers=readers))
            break
    for directory, entry in sorted(run.withheld.items()):
        if readers := _other_readers(client, directory, run.owner(entry), with_owners=True):
            command = f"callfs chmod o+r {quoted(RemotePath('', run.target(entry)))}"
            note = WITHHELD_NOTE.format(directory=directory, readers=readers)
            run.failures.note(f"{note}; '{command}' shares one of them")
            break


def _note_private_entries(run: ImportRun, client: Client, is_complete: bool) -> None:
    """Report the new entries that are private in the source, if other users can read their directory."""
    copies, find_readers = (
        PrivateCopies("", run.failures.note),
        cache(partial(_other_readers, client, with_others=run.source.may_be_download)),
    )
    for path, entry in sorted((run.private_entries | run.shared_entries).items()):
        target = run.target(entry)
        # After an abort, the entry may not exist, and every request may time out.
        if not (is_complete or _exists(client, target)):
            break
        if path not in run.reported and (readers := find_readers(paths.parent(target), run.owner(entry))):
            if path in run.shared_entries:
                copies.add_shared(target, readers)
            else:
                copies.add(target, readers)
    copies.finish()


def _exists(client: Client, path: str) -> bool:
    try:
        client.stat(path)
    except CallFSError:
        return False
    return True


def _other_readers(
    client: Client, directory: str, owner: str | None, with_owners: bool = False, with_others: bool = False
) -> str:
    """
    Return the subjects of a directory's grants as text, except for the owner of its new entries.

    :param with_owners: whether to fall back on the owners of the private directories around those entries.
    :param with_others: whether to include the users who need no grant.
    """
    try:
        found = client.access(directory, links=False)
    except FileNotFound:
        return ""
    except CallFSError:
        return "any other users of the directory"
    own = {f"user:{owner or found.owner}"}
    subjects = {each.subject for each in found.grants if each.covers_new_files and not each.blocked_by} - own
    if with_owners and not subjects:
        subjects = {f"user:{each.owner}" for each in found.private[-1:]} - own
    if with_others and found.others_level != "none":
        subjects.add(OTHER_USERS)
    return ", ".join(sorted(subjects))


def _resolve_destination(
    node: Node, source: Source, root: SourceEntry, destination: str
) -> tuple[str, list[Existing]]:
    """Return the path of the root's copy, and the existing directories along that path."""
    try:
        path = paths.canonical(destination)
        lineage = [*paths.ancestors(path), path]
        found = [(each, entry) for each, entry in zip(lineage, node.inspect(lineage), strict=True) if entry]
        deepest, entry = found[-1]
        is_directory = paths.indicates_directory(destination) or (deepest == path and entry.etag is None)
        if is_directory and not root.is_directory:
            path = paths.join(path, paths.valid_name(source.locate("").rpartition("/")[2]))
    except InvalidPath as error:
        raise UsageFailure(f"cannot import to {destination}: {error.message}") from None
    if entry.etag is not None and (root.is_directory or deepest != path):
        raise UsageFailure(f"cannot import to {destination}: {deepest} is a file, not a directory")
    return path, [entry for _, entry in found if entry.etag is None]


def _import(run: ImportRun, root: SourceEntry) -> None:
    if not root.is_directory:
        _run_batches(run, iter([Batch([], 0, [root], size=root.size)]))
        return
    BatchJob(run, Batch([root], 0))()
    if not run.failed_directories:
        _run_batches(run, batches(run.source, root, run.destination, run.options.excludes, run.report))
        if run.options.move and not run.options.dry_run:
            _report_leftovers(run, root)


def _report_leftovers(run: ImportRun, root: SourceEntry) -> None:
    """Report the entries that are still in the source after a move, unless they were excluded or reported."""

    def report(error: Exception, path: str) -> None:
        if path not in run.reported and not any(path.startswith(f"{each}/") for each in run.failed_directories):
            run.report(error, path)

    for batch in batches(run.source, root, run.destination, run.options.excludes, report):
        for entry in batch.files:
            report(
                ContentChanged("appeared during the import and was not moved; run the command again"), entry.path
            )


def _run_batches(run: ImportRun, pending: Iterator[Batch]) -> None:
    """Import batches concurrently, and finish each directory once all of its descendants are done."""
    running: deque[tuple[Future[None], list[SourceEntry]]] = deque()
    finished: list[SourceEntry] = []
    printed_at = time.monotonic()

    def wait_for_oldest() -> None:
        nonlocal printed_at
        job, directories = running.popleft()
        while True:
            is_done = bool(wait([job], 1).done)
            if not run.meter.is_visible and time.monotonic() - printed_at >= _LINE_INTERVAL_SECONDS:
                printed_at = time.monotonic()
                run.meter.print_above(lambda: run.failures.note(run.meter.line()))
            if is_done:
                break
        job.result()
        finished.extend(directories)
        if len(finished) >= run.source.batch_size or not running:
            _finish_directories(run, finished)
            finished.clear()

    with ThreadPoolExecutor(run.options.jobs, "callfs-import") as threads:
        try:
            for batch in pending:
                run.meter.add_file(batch.size, len(batch.files))
                running.append((threads.submit(run.stoppable, BatchJob(run, batch)), batch.finished))
                if run.stopped.is_set():
                    break
                if len(running) > _QUEUED_BATCHES_PER_JOB * run.options.jobs:
                    wait_for_oldest()
            run.meter.complete = True
            while running:
                wait_for_oldest()
        finally:
            run.stopped.set()


def _finish_directories(run: ImportRun, directories: list[SourceEntry]) -> None:
    """Set the mtimes of directories, which their new entries have changed, and remove the emptied sources."""
    if run.stopped.is_set():
        return
    copied = [_copy_marker(run, entry) for entry in directories if entry.path not in run.failed_directories]
    if run.options.dry_run:
        return
    dated = [entry for entry in copied if entry.mtime is not None and run.target(entry) != paths.ROOT]
    for part in batched(dated, MAX_OPERATIONS, strict=False):
        results = run.node.execute([Update(run.target(entry), mtime=entry.mtime) for entry in part])
        for entry, result in zip(part, results, strict=True):
            if isinstance(result, CallFSError):
                run.failed_directories.add(entry.path)
                run.report(result, entry.path)
    if run.options.move and isinstance(run.source, DirectorySource):
        for entry in copied:
            if entry.path and entry.path not in run.failed_directories:
                with continuing(run.report, entry.path):
                    run.source.remove_if_empty(entry)


def _copy_marker(run: ImportRun, directory: SourceEntry) -> SourceEntry:
    """Make a directory an S3 key if it is one in the source. Return it with the mtime of that key."""
    with continuing(run.report, directory.path):
        # The root and the buckets are not keys.
        if (marker := run.source.marker(directory)) and paths.depth(run.target(directory)) > 1:
            _update_marker(run, marker)
            run.report_omitted(marker)
            directory = replace(directory, mtime=marker.mtime)
    return directory


def _update_marker(run: ImportRun, marker: SourceEntry) -> None:
    """Give a directory the attributes of its marker, by the rules for a file with the same content."""
    (existing,) = run.node.inspect([path := run.target(marker)])
    if existing is None and run.options.dry_run:
        return
    if existing is None or existing.etag is not None:
        raise ContentChanged(f"{path} was removed or replaced during the import; run the command again")
    # The type of a marker is among its headers.
    given = replace(marker.attributes or Attributes(), content_type=DEFAULT_CONTENT_TYPE)
    changes = run.plan_attributes(replace(marker, version="", attributes=given), existing)
    needs_mark = given.headers or existing.mark
    mark = origin_mark(run.origin(marker), existing.sha256, changes.version) if needs_mark else None
    if not run.options.dry_run and (existing.is_implicit or changes.headers or mark != existing.mark):
        (result,) = run.node.execute([MarkDirectory(path, changes.headers or {}, mark)])
        if isinstance(result, CallFSError):
            raise result
    if changes.headers and not existing.is_implicit:
        run.count_update(path + "/")


def _summary(run: ImportRun, is_complete: bool) -> str:
    totals = run.totals
    verb = "Would import" if run.options.dry_run else run.source.verb
    parts = [f"{verb} {count_text(totals['copied'], 'file')} ({size_text(totals['bytes'])})"]
    parts[0] += f" to {printable(run.destination)}"
    parts += [f"{totals[kind]} {kind}" for kind in ("replaced", "updated", "unchanged") if totals[kind]]
    if run.options.move and not run.options.dry_run:
        parts.append(f"{totals['removed']} removed from the source")
    if totals["errors"]:
        parts.append(f"{count_text(totals['errors'], 'error')} listed above")
    return "; ".join(parts) + (
        "." if is_complete else ". It stopped before it was complete; repeat the command to resume."
    )
