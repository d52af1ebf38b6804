"""``callfs trash``, ``versions`` and ``rollback``: recover deleted and overwritten entries."""

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from datetime import datetime
from functools import partial
from itertools import islice
from pathlib import Path
from posixpath import normpath
from typing import Any

import click

from callfs.cli.files.common import json_option, long_line, print_entry, print_json, printable, utc_time
from callfs.cli.files.devices import DEVICE_COLUMNS, device_cells, device_fields, devices_option, print_activity
from callfs.cli.files.failures import STATUS_HELP, Failures, UsageFailure, hint, report_failures
from callfs.cli.files.key_history import purge_items, select_items
from callfs.cli.files.local_arguments import local_argument
from callfs.cli.files.local_writes import LocalWrites
from callfs.cli.files.remote_paths import RemotePath, Servers, parse
from callfs.cli.files.undo import quoted
from callfs.cli.output import count_text, size_text, table
from callfs.cli.quantities import Time
from callfs.cli.verbs import VerbGroup
from callfs.client import (
    ApiError,
    CallFSError,
    Client,
    Entry,
    FileAlreadyExists,
    HistoryItem,
    Loss,
    NotFound,
    PermissionDenied,
    Restored,
    Rollback,
    RollbackStep,
)
from callfs.client.parallel import run_all
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import is_directory
from callfs.runtime.portable import checked_path

_MAX_COUNTED = 1000

_TRASH_KINDS = ("deleted", "replaced")
_MAX_NOTED_LOSSES = 5
_COLUMNS = ("VERSION", "KIND", "WHEN", "BY", "EXPIRES", "SIZE")


@contextmanager
def _connected(command: str, path: str) -> Iterator[tuple[Client, RemotePath, Failures]]:
    with report_failures(command) as failures:
        remote = parse(path)
        yield Servers().client(remote), remote, failures


@click.group(cls=VerbGroup, epilog=STATUS_HELP)
def trash() -> None:
    """
    List, restore and permanently delete the entries that were deleted on a server.

    The server keeps them as long as the directory's policy specifies; see `callfs policy show`. Paths follow
    renames, and cannot contain wildcards.
    """


@trash.command("ls", epilog=STATUS_HELP)
@click.argument("path", default="/", metavar="[[NAME:]PATH]")
@click.option("-a", "--all", "all_kinds", is_flag=True, help="Include the versions of overwritten files.")
@click.option("--version", metavar="ID", help="List the contents of this version of the directory PATH.")
@click.option("--purged", is_flag=True, help="List the entries and versions that were purged before they expired.")
@devices_option
@json_option
def list_command(
    path: str, all_kinds: bool, version: str | None, purged: bool, devices: bool, as_json: bool
) -> None:
    """List the entries that were deleted or replaced at and below PATH, which defaults to the root."""
    with _connected("trash ls", path) as (client, remote, failures):
        if devices and (purged or version is not None):
            raise UsageFailure("--devices cannot be combined with --purged or --version")
        if purged:
            if version is not None:
                raise UsageFailure("specify either --purged or --version, not both")
            _print_losses(client.losses(remote.path, recursive=True), as_json)
            return
        if version is None:
            items = client.history(remote.path, recursive=True, kinds=() if all_kinds else _TRASH_KINDS)
            if not _print_items(items, devices, as_json):
                failures.note(f"the trash has nothing at or below {remote.path} that you may restore")
            _note_losses(client.losses(remote.path, recursive=True), failures)
            return
        if all_kinds:
            raise UsageFailure("specify either --all or --version, not both")
        for entry in client.list_version(remote.path, version):
            if as_json:
                print_entry(entry, version=version)
            else:
                click.echo(long_line(entry, printable(entry.name) + "/" * entry.is_directory))


@trash.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option("--version", metavar="ID", help="The version from `callfs trash ls`. The default is the newest.")
@click.option("--to", "target", metavar="PATH", help="Restore to this path on the same server.")
@click.option(
    "--overwrite", "--force", is_flag=True, help="Replace an existing file. Its content goes into the history."
)
@click.option("--stranded", is_flag=True, help="Copy all your stranded files below PATH into the directory --to.")
@json_option
def restore(
    path: str, version: str | None, target: str | None, overwrite: bool, stranded: bool, as_json: bool
) -> None:
    """
    Restore a deleted file or directory, or an entry inside a deleted directory.

    A restore normally copies no content, so it is quick for a tree of any size.

    Your file is stranded if it was deleted in or with another member's private directory. With --to, you get a copy
    of the last version that you could read.

    The exit status is 1 if a link, grant or ACL no longer leads to the restored files. That happens if an entry
    returns without its deleted directory or as a copy, or had public access that cannot be restored. Share it again
    in that case.
    """
    with _connected("trash restore", path) as (client, remote, failures):
        destination = None if target is None else _destination(remote, parse(target))
        if stranded:
            if destination is None or version is not None:
                raise UsageFailure("--stranded requires --to, and cannot be combined with --version")
            _copy_stranded(client, normpath(remote.path), destination, overwrite, as_json, failures)
            return
        if version is None and (newest := next(client.history(remote.path, kinds=_TRASH_KINDS), None)):
            version = newest.version
            if later := [
                loss.path
                for loss in client.losses(remote.path)
                if loss.retained_at > newest.retained_at and loss.kind in _TRASH_KINDS
            ]:
                verb = "was" if newest.entry.path in later else "may have been"
                raise CallFSError(
                    f"{remote.path} {verb} purged before it expired; to restore an older one, "
                    f"add --version {version}"
                )
        advice = "use --to for another path" + ("" if overwrite else ", or --overwrite to replace a file")
        with hint(FileAlreadyExists, advice):
            restored = client.restore(remote.path, version, destination=destination, overwrite=overwrite)
        entry = _report_restored(restored, as_json, failures)
        _note_readers(client, remote, entry, failures, is_moved=destination is not None)
        # A client may have emptied the directory before deleting it.
        if entry.is_directory and _has_trash_below(client, remote.path):
            failures.note(
                "entries that were deleted from it separately are still in the trash; list them with 'callfs trash "
                "ls', or restore them all with 'callfs rollback'"
            )


def _copy_stranded(
    client: Client, top: str, destination: str, overwrite: bool, as_json: bool, failures: Failures
) -> None:
    items = (item for item in client.history(top, recursive=True, kinds=_TRASH_KINDS) if item.is_stranded)
    newest = {item.entry.path: item.version for item in sorted(items, key=lambda item: item.version)}
    if not newest:
        raise CallFSError(f"the trash has no stranded file of yours at or below {top}")

    def target_of(path: str) -> str:
        return destination + path.removeprefix(top.rstrip("/"))

    def copy(path: str) -> tuple[str, Restored | ApiError]:
        try:
            return path, client.restore(path, newest[path], destination=target_of(path), overwrite=overwrite)
        except ApiError as error:
            return path, error

    for path, outcome in run_all(copy, sorted(newest), paths=lambda path: [target_of(path)]):
        if isinstance(outcome, ApiError):
            failures.add(outcome, path)
        else:
            _report_restored(outcome, as_json, failures)


def _destination(source: RemotePath, target: RemotePath) -> str:
    if target.server not in ("", source.server):
        raise UsageFailure("--to must be a path on the same server")
    return target.join(source.name) if target.path.endswith("/") else target.path


def _has_trash_below(client: Client, path: str) -> bool:
    return any(
        item.entry.path != normpath(path) for item in client.history(path, recursive=True, kinds=_TRASH_KINDS)
    )


def _report_restored(restored: Restored, as_json: bool, failures: Failures) -> Entry:
    if as_json:
        print_entry(restored.entry, partial=restored.is_partial, **_way_fields(restored))
    else:
        click.echo(printable(f"Restored {restored.entry.path}."))
    for way in restored.reopened:
        failures.note(f"reopened {way.description}")
    for way in restored.lost:
        failures.add(CallFSError(f"{way.description} no longer works for the recovered files"))
    if restored.is_partial:
        raise CallFSError(
            f"{restored.entry.path} may be incomplete, because a part of the deleted directory had been purged; "
            "recover missing entries from a backup"
        )
    return restored.entry


def _way_fields(result: Restored | Rollback) -> dict[str, Any]:
    """Return the JSON fields for the ways in that were reopened or lost, unless they are empty."""
    fields = {"reopened": result.reopened, "lost": result.lost}
    return {name: [asdict(way) for way in ways] for name, ways in fields.items() if ways}


def _note_readers(client: Client, remote: RemotePath, entry: Entry, failures: Failures, is_moved: bool) -> None:
    """Say who else can read an entry that was restored to a destination, and who is kept from a restored one."""
    try:
        found = client.access(entry.path, links=False)
    except CallFSError as error:  # the restore has succeeded, even if the user cannot read it
        if isinstance(error, PermissionDenied) and entry.is_directory:
            failures.note(
                f"{entry.path} is private to {entry.owner}; if it has files of yours, ask them, or delete it again "
                "and restore with --stranded --to PATH"
            )
        return
    others = [each for each in found.grants if each.covers_new_files and each.subject != f"user:{found.user}"]
    readers = {each.subject for each in others if each.blocked_by is None}
    if is_moved and (names := sorted(readers) + ["unrestricted users"] * (found.others_level != "none")):
        failures.note(f"{', '.join(names)} can read {entry.path}")
    for private in reversed(found.private):
        blocked = {each.subject for each in others if each.blocked_by and each.blocked_by.path == private.path}
        is_share = any(each.directory == private.path for each in found.grants)
        if (names := sorted(blocked - readers - {f"user:{private.owner}"})) and (
            is_moved or (private.path != found.path and not is_share)
        ):
            text = f"{private.path} is private, so {', '.join(names)} cannot read {entry.path}"
            if private.path == found.path and not is_share:  # opening an ancestor would expose more than the entry
                text += f"; 'callfs chmod o+r {quoted(RemotePath(remote.server, private.path))}' shares it"
            failures.note(text)
            return


def _history_amount(client: Client, path: str) -> str:
    """Describe the history at and below a path that is not firm. The server adds up a bounded part of it."""
    try:
        usage = client.usage(path).history
    except NotFound, PermissionDenied:  # the path itself may be in the trash
        usage = None
    if usage is not None:
        files, size, is_complete = usage.files - usage.firm_files, usage.bytes - usage.firm_bytes, usage.complete
        amount = count_text(files, "file")
    else:
        items = list(islice(client.history(path, recursive=True), _MAX_COUNTED))
        entries = [item.entry for item in items if not item.is_firm]
        is_complete = len(items) < _MAX_COUNTED and not any(each.is_directory for each in entries)
        amount, size = count_text(len(entries), "item"), sum(each.size for each in entries)
    return f"{'' if is_complete else 'at least '}{amount}, {size_text(size)}"


@trash.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option("--version", metavar="ID", help="Delete only this version of PATH.")
@click.option("--key", "key_id", metavar="ID", help="Delete only the content that this key or session wrote.")
@click.option("--since", type=Time(), help="With --key: the time after which it wrote, as for `callfs rollback`.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def empty(
    path: str, version: str | None, key_id: str | None, since: datetime | None, yes: bool, as_json: bool
) -> None:
    """
    Permanently delete the trash and the old versions at and below PATH. This requires the level manage, and
    includes what other users have deleted.

    Without manage, you can take back your own upload: if PATH itself is in the trash and you wrote all of its
    versions, it becomes private. The exit status still says that it was not deleted.

    To take back a directory, you must own and have written everything that is or was in it, and it must have no
    grants for others. Taking back ends your links, and does not work in a bucket with S3 versioning.

    With --key and --since, only the versions and deleted files that this key wrote after that time are deleted.
    Roll the key back first. Deleted directories stay, and so do the versions of files that are still damaged.
    The exit status is then 1.
    """
    if (key_id is None) != (since is None) or (key_id is not None and version is not None):
        raise click.UsageError("--key and --since require each other, and cannot be combined with --version")
    with _connected("trash empty", path) as (client, remote, failures):
        subject = "all users' trash and old versions at and below" if version is None else f"version {version} of"
        items = None
        if key_id is not None and since is not None:
            items = select_items(client, remote, key_id, since, failures)
            size = size_text(sum(item.entry.size for item in items))
            subject = f"{count_text(len(items), 'item')} ({size}) that this key wrote at and below"
        if not yes and items != []:
            amount = f" ({_history_amount(client, remote.path)})" if items is None and version is None else ""
            click.confirm(printable(f"Permanently delete {subject} {remote.path}{amount}?"), abort=True, err=True)
        if items is None:
            result = client.purge(remote.path, version, recursive=version is None)
        else:
            result = purge_items(client, items, failures)
        if as_json:
            more = {"withdrawn": result.withdrawn} if result.withdrawn else {}
            print_json(purged=result.purged, protected=result.protected, denied=result.denied, **more)
        else:
            click.echo(f"Permanently deleted {count_text(result.purged, 'item')}.")
        if result.withdrawn and items:
            failures.note(f"withdrew {count_text(result.withdrawn, 'item')} of yours, now private until the expiry")
        elif result.withdrawn:
            failures.note(
                f"your upload {remote.path} was withdrawn: it and its versions are private until they expire"
            )
        elif result.denied and not result.purged:
            failures.note(
                "nothing was hidden; to take back an upload, name a deleted file that only you have written"
            )
        if result.protected:
            left = count_text(result.protected, "item")
            failures.add(PermissionDenied(f"left {left} under firm retention, which ends only on expiry"))
        if result.denied:
            failures.add(PermissionDenied(f"left {count_text(result.denied, 'item')}; you need the level manage"))


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option("--get", "get_version", metavar="ID", help="Download this version.")
@click.option("-o", "--output", metavar="FILE", help="With --get: write to this file instead of standard output.")
@click.option("--restore", "restore_version", metavar="ID", help="Make this version the current one.")
@devices_option
@json_option
def versions(
    path: str,
    get_version: str | None,
    output: str | None,
    restore_version: str | None,
    devices: bool,
    as_json: bool,
) -> None:
    """
    List the earlier versions of a file, newest first, or download or restore one.

    A restore keeps the content that it replaces as another version.

    An earlier version of a deleted file is restored as a new file. The links and the other versions stay with the
    deleted one.
    """
    with _connected("versions", path) as (client, remote, failures):
        if get_version is None and output is not None:
            raise UsageFailure("--output requires --get")
        if get_version is not None and (restore_version is not None or as_json):
            raise UsageFailure("--get cannot be combined with --restore or --json")
        if devices and (get_version is not None or restore_version is not None):
            raise UsageFailure("--devices cannot be combined with --get or --restore")
        if restore_version is not None:
            _report_restored(client.restore(remote.path, restore_version, overwrite=True), as_json, failures)
        elif get_version is not None:
            _download(client, remote, get_version, output)
        else:
            has_items = _print_items(client.history(remote.path), devices, as_json)
            if not _note_losses(client.losses(remote.path), failures) and not has_items:
                client.stat(remote.path)
                failures.note(
                    f"{remote.path} has no earlier versions that you may restore; they are kept only if its "
                    "directory's policy has keep and overwrites, and shown only with write permission"
                )


def _download(client: Client, remote: RemotePath, version: str, output: str | None) -> None:
    if output is None or output == "-":
        with client.open(remote.path, version=version) as file:
            sys.stdout.buffer.writelines(iter(file.read1, b""))
        sys.stdout.buffer.flush()
        return
    output = local_argument(output)
    require_disk(output)
    target = Path(checked_path(output, remote.name)) if is_directory(Path(output)) else Path(output)
    # The directory that the version was in may have been private.
    client.download(remote.path, target, version=version, private=True)
    writes = LocalWrites()
    writes.add(str(target))
    writes.flush()


def _print_items(items: Iterator[HistoryItem], devices: bool, as_json: bool) -> bool:
    """Print items. Return whether there were any."""
    rows, has_items = [], False
    for item in items:
        has_items = True
        if not as_json:
            *cells, path = _row(item)
            rows.append((*cells, *(device_cells(item.device) if devices else ()), path))
            continue
        print_entry(
            item.entry,
            version=item.version,
            kind=item.kind,
            retained_at=utc_time(item.retained_at),
            retained_by=item.retained_by,
            expires_at=utc_time(item.expires_at),
            firm=item.is_firm,
            partial=item.is_partial,
            **({"stranded": True} if item.is_stranded else {}),
            device=item.device and device_fields(item.device),
            written_by=item.written_by and device_fields(item.written_by),
        )
    if rows:
        columns = (*_COLUMNS, *(DEVICE_COLUMNS if devices else ()), "PATH")
        click.echo("\n".join(table(columns, rows, right={_COLUMNS.index("SIZE")})))
    return has_items


def _note_losses(losses: Iterator[Loss], failures: Failures) -> bool:
    """Warn about the first losses. Return whether any has a name."""
    first = list(islice(losses, _MAX_NOTED_LOSSES + 1))
    for loss in first[:_MAX_NOTED_LOSSES]:
        failures.note(f"{loss.path}, {loss.kind} {_exact_time(loss.retained_at)}, was purged before it expired")
    if len(first) > _MAX_NOTED_LOSSES:
        failures.note("more entries were purged; list them with 'callfs trash ls --purged'")
    return any(not loss.path.endswith("/?") for loss in first)


def _print_losses(losses: Iterator[Loss], as_json: bool) -> None:
    rows = []
    for loss in losses:
        times = loss.retained_at, loss.purged_at
        if as_json:
            print_json(
                path=loss.path,
                type="directory" if loss.is_directory else "file",
                size=loss.size,
                kind=loss.kind,
                retained_at=utc_time(loss.retained_at),
                purged_at=utc_time(loss.purged_at),
            )
        else:
            size = "" if loss.is_directory else size_text(loss.size)
            rows.append((loss.kind, *map(_exact_time, times), size, loss.path + "/" * loss.is_directory))
    if rows:
        click.echo("\n".join(table(("KIND", "WHEN", "PURGED", "SIZE", "PATH"), rows, right={3})))


def _row(item: HistoryItem) -> Sequence[str]:
    entry = item.entry
    return (
        item.version,
        "stranded" if item.is_stranded else item.kind + ", partial" * item.is_partial,
        _exact_time(item.retained_at),
        item.retained_by,
        f"{item.expires_at.astimezone():%Y-%m-%d %H:%M}" + ", firm" * item.is_firm,
        "" if entry.is_directory else size_text(entry.size),
        entry.path + "/" * entry.is_directory,
    )


def _exact_time(when: datetime) -> str:
    """Format a local time, rounded down, so that a rollback to it undoes the change."""
    return f"{when.astimezone():%Y-%m-%d %H:%M:%S}"


@click.command(epilog=STATUS_HELP)
@click.argument("path", metavar="[NAME:]PATH")
@click.option(
    "--to",
    "time",
    type=Time(),
    help="A time such as 2026-01-31T08:15:00Z, a local date or time, or an age such as 2h. A rollback requires it.",
)
@click.option("--renames", is_flag=True, help="Also undo the renames and moves within PATH.")
@click.option("--user", metavar="NAME", help="Undo only this user's changes.")
@click.option(
    "--key", "key_id", metavar="ID", help="Undo only the changes of this key or session, even a revoked one."
)
@click.option("--trash-new", is_flag=True, help="Move the files that only this user or key wrote to the trash.")
@click.option("--list-devices", is_flag=True, help="Only list the users and keys that have changed PATH.")
@click.option("-n", "--dry-run", is_flag=True, help="Show what would be restored without changing anything.")
@click.option("-v", "--verbose", is_flag=True, help="Show each restored entry.")
@json_option
def rollback(
    path: str,
    time: datetime | None,
    renames: bool,
    user: str | None,
    key_id: str | None,
    trash_new: bool,
    list_devices: bool,
    dry_run: bool,
    verbose: bool,
    as_json: bool,
) -> None:
    """
    Restore the entries at and below PATH that were deleted or overwritten after a time.

    Newer files stay in place, and the replaced content goes into the history. The exit status is 1 if an entry is
    not as it was, a link, grant or ACL no longer leads to it, or the history may be incomplete. The command can be
    repeated.

    With --renames, an entry that is in the way goes to the trash if it is a newer file, and is otherwise renamed to
    NAME.displaced-1.

    Nothing is restored into a newer private directory that would lock out the former readers, unless that directory
    replaces a private one.

    With --user or --key, renames are always undone, and the later changes of others stay and are listed. The PATH /
    then stands for everything that you can write.
    """
    is_limited = user is not None or key_id is not None
    if list_devices:
        if is_limited or renames or trash_new or dry_run or verbose:
            raise click.UsageError("--list-devices can be combined only with --to and --json")
        _list_devices(path, time, as_json)
        return
    if time is None:
        raise click.UsageError("Missing option '--to'.")
    if trash_new and not is_limited:
        raise click.UsageError("--trash-new requires --user or --key")
    with _connected("rollback", path) as (client, remote, failures):
        counts = Counter[str]()
        report = partial(
            _report_step, counts=counts, failures=failures, verbose=verbose or dry_run, as_json=as_json
        )
        result = client.rollback(
            remote.path,
            time,
            dry_run=dry_run,
            renames=renames,
            user=user,
            key_id=key_id,
            trash_new=trash_new,
            on_step=report,
        )
        for way in result.reopened:
            failures.note(f"{'would reopen' if dry_run else 'reopened'} {way.description}")
        for warning in result.warnings:
            failures.add(CallFSError(warning))
        if as_json:
            restored, warnings = counts["file"] + counts["directory"], result.warnings
            totals = {"restored": restored, "problems": counts["problem"], "newer": result.newer}
            totals |= {"moved": counts["move"]} if renames or is_limited else {}
            totals |= {"trashed": counts["trash"], "kept": counts["keep"]} if is_limited else {}
            totals |= {"newer_changed": result.newer_changed} if is_limited else {}
            print_json(action="summary", **totals, warnings=warnings, dry_run=dry_run, **_way_fields(result))
        else:
            click.echo(_summary(counts, result.newer, dry_run))
        if result.newer_changed:
            failures.note(
                f"this {'key' if key_id else 'user'} created {count_text(result.newer_changed, 'file')} after that "
                "time and later overwrote or deleted the content; to restore it, repeat this with a later --to, "
                "shortly before the damage"
            )


def _list_devices(path: str, since: datetime | None, as_json: bool) -> None:
    with _connected("rollback", path) as (client, remote, failures):
        print_activity(found := client.device_activity(remote.path, since), as_json)
        if not found:
            failures.note(f"no changes that you may roll back are recorded at or below {remote.path}")


def _action_of(step: RollbackStep) -> str:
    if step.kept:
        return "keep"
    if step.is_trashed:
        return "trash"
    return "move" if step.is_move else "restore"


def _report_step(
    step: RollbackStep, counts: Counter[str], failures: Failures, verbose: bool, as_json: bool
) -> None:
    kind, action = "directory" if step.is_directory else "file", _action_of(step)
    counts["problem" if step.problem else kind if action == "restore" else action] += 1
    line = f"{action:7}  {printable(step.path)}{'/' * step.is_directory}"
    if as_json:
        more = {name: value for name, value in (("displaced_to", step.displaced_to), ("kept", step.kept)) if value}
        print_json(action=action, path=step.path, type=kind, version=step.version, problem=step.problem, **more)
    elif step.kept:
        click.echo(f"{line} ({printable(step.kept)})")
    elif verbose:
        if step.displaced_to:
            click.echo(printable(f"rename   {step.path} -> {step.displaced_to} (it is in the way)"))
        if not step.problem:
            click.echo(line)
    if step.problem:
        failures.add(CallFSError(step.problem), step.path)


def _summary(counts: Counter[str], newer: int, dry_run: bool) -> str:
    text = count_text(counts["file"], "file")
    if counts["directory"]:
        text += f" and {count_text(counts['directory'], 'directory', 'directories')}"
    text += " restored, "
    if counts["move"]:
        text += f"{count_text(counts['move'], 'rename')} undone, "
    if counts["trash"]:
        text += f"{count_text(counts['trash'], 'new file')} moved to the trash, "
    if counts["keep"]:
        text += f"{count_text(counts['keep'], 'later change')} kept, "
    text += f"{count_text(newer, 'newer file')} left in place"
    if counts["problem"]:
        text += f", {count_text(counts['problem'], 'problem')}"
    return f"Dry run, nothing was changed. The result would be: {text}." if dry_run else f"{text}."
