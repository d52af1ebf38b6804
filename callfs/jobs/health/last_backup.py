"""
The record of the last verified backup that was made on a node. Everything in this module blocks.

It is a hidden file beside the node's data, so that a backup can write it without the daemon or a quorum.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from callfs.config.schema import Config
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.runtime.disk_check import identify_place
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import exists

Scope = Literal["node", "cluster"]
S3Choice = Literal["include", "exclude", "default"]
OMITTED = "omitted"
"""The start of the cause of a failure whose backup was made, but omits some content."""
FAILURE_FILE = ".failed-backup"
_SCHEDULE_FILE = ".scheduled-backup"


class LastBackup(msgspec.Struct, frozen=True, kw_only=True):
    """
    A complete backup whose content was verified.

    :param at: when the backup was made, in microseconds since the epoch.
    :param destination: the absolute path of the backup.
    :param omits_s3: whether the store had content only in S3 that the backup lacks.
    :param s3_choice: the choice for such content, if it was recorded. ``default`` omits it without an option.
    :param files_elsewhere: the number of files that it lacks because only other nodes had them.
    :param is_external: whether it is on another disk than the data. :func:`record_backup` determines this.
    :param failure: why the latest attempt at a newer backup in the same directory failed, if it did.
    :param remedy: what to do about the failure, if that is known.
    :param cause: a stable name for the cause of a failure that has a remedy.
    :param shortage: the warning and the next step, if the disk was filling up after the last backup or pruning.
    :param shortage_kind: a stable name for that next step.
    :param is_scheduled: whether the timer is known to have made it.
    :param last_scheduled: otherwise the timer's last backup, whose own record this one may have replaced.
    :param place: the result of :func:`place_of` when it was made.
    :param entries: the names of its essential files and directories.
    :param node: the node that has made it.
    :param is_gone: whether that node sees that it no longer exists. This is never stored.
    :param last_seen_at: when it was last known to exist, if that node cannot see it. This is never stored.
    """

    at: int
    store_id: str
    scope: Scope
    destination: str
    omits_s3: bool = False
    s3_choice: S3Choice | None = None
    files_elsewhere: int = 0
    is_external: bool = False
    failure: str = ""
    remedy: str = ""
    cause: str = ""
    shortage: tuple[str, str] | None = None
    shortage_kind: str = ""
    is_scheduled: bool = False
    last_scheduled: LastBackup | None = None
    place: str = ""
    entries: tuple[str, ...] = ()
    node: str = ""
    is_gone: bool = False
    last_seen_at: int | None = None


def place_of(backup: Path) -> str:
    """Return the name of the place of a backup, or an empty string if its recorded path will not lead there."""
    with suppress(OSError, ValueError):
        if _name_of(backup) == str(backup.absolute()):
            return identify_place(backup)
    return ""


def last_scheduled(backups: Iterable[LastBackup]) -> LastBackup | None:
    """Return the timer's last backup according to one node's records. It shows the options of the next one."""
    found = (each if each.is_scheduled else each.last_scheduled for each in backups)
    return max(filter(None, found), key=lambda each: each.at, default=None)


class ScheduledFailure(msgspec.Struct, frozen=True):
    """The failure of a scheduled backup that the record of the latest backup cannot hold."""

    reason: str
    remedy: str = ""
    directory: str | None = None
    cause: str = ""


class _Schedule(msgspec.Struct, frozen=True):
    """The directory of the timer's latest run. A run that cannot start is assumed to have the same one."""

    directory: str


def record_directory(config: Config) -> Path | None:
    """Return the directory of the records, or ``None`` if the node keeps neither content nor metadata on a disk."""
    if config.backend.localfs_root_path is not None:
        return config.backend.localfs_root_path
    path = config.metadata_path
    return path if path is None or config.raft_metadata else path.parent


def record_backup(config: Config, backup: LastBackup, *, is_scheduled: bool = False) -> None:
    """
    Record a backup that has just been made. Each scope has one record for external backups and one for others.

    :raises OSError: the record cannot be written, for example on a read-only disk. The backup is still valid.
    """
    if (directory := record_directory(config)) is None:
        return
    destination = Path(backup.destination)
    is_external = exists(destination) and is_on_other_disk(destination, config.data_paths())
    if not is_scheduled:
        _preserve_failure(config, directory, destination.parent)
        backup = replace(backup, last_scheduled=last_scheduled(read_backups(config, backup.store_id)))
    _write_record(directory, replace(backup, destination=_printable(backup.destination), is_external=is_external))
    if backup.scope == "cluster":  # it has what the failed backups of this node lack
        for each in _backups_in(config, destination.parent):
            if each.scope == "node" and each.failure:
                _write_record(directory, replace(each, failure="", remedy="", cause=""))
    _supersede_failure(config, directory, destination.parent, is_scheduled)
    if is_scheduled:
        _record_schedule(directory, destination.parent)


def record_failure(
    config: Config,
    backups: Path | None,
    reason: str,
    remedy: str = "",
    *,
    cause: str = "",
    is_scheduled: bool = False,
) -> None:
    """
    Record that a backup failed, until the next one succeeds.

    :param backups: its directory, or ``None`` for a scheduled backup that could not report its own failure.
    :param is_scheduled: whether the timer started it. Otherwise the directory may be mistyped, so the failure
        counts only in that of a recorded backup.
    :raises OSError: the record cannot be written.
    """
    if (directory := record_directory(config)) is None:
        return
    reason, remedy = _printable(reason), _printable(remedy)
    if backups is not None and (affected := _backups_in(config, backups)):
        for each in affected:
            _write_record(directory, replace(each, failure=reason, remedy=remedy, cause=cause))
        _supersede_failure(config, directory, backups, is_scheduled)
    elif backups is None or is_scheduled:
        name = _scheduled_directory(directory) if backups is None else _name_of(backups)
        write_beside_data(directory / FAILURE_FILE, ScheduledFailure(reason, remedy, name, cause))
    if backups is not None and is_scheduled:
        _record_schedule(directory, backups)


def _record_schedule(records: Path, backups: Path) -> None:
    if _scheduled_directory(records) != _name_of(backups):
        write_beside_data(records / _SCHEDULE_FILE, _Schedule(_name_of(backups)))


def has_timer(config: Config) -> bool:
    """Return whether ``callfs-backup.timer`` has made a backup of this node."""
    directory = record_directory(config)
    return directory is not None and _scheduled_directory(directory) is not None


def _scheduled_directory(records: Path) -> str | None:
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        return msgspec.json.decode((records / _SCHEDULE_FILE).read_bytes(), type=_Schedule).directory
    return None


def _preserve_failure(config: Config, records: Path, backups: Path) -> None:
    """Move another directory's failure out of its record, which a new backup would replace or outdate."""
    scheduled = _scheduled_directory(records)
    for each in read_backups(config):
        name, remedy, cause = os.path.dirname(each.destination), each.remedy, each.cause
        if not each.failure or _is_named(backups, name) or scheduled not in (None, name):
            continue
        if scheduled is None:  # a run from cron cannot be told from one by hand
            cause = f"moved:{cause or remedy}"
            remedy = _printable(
                f"if the backups have moved from {name} for good, delete {records / FAILURE_FILE}; "
                f"otherwise {remedy or 'fix the cause'}"
            )
        standing = read_scheduled_failure(config)
        if standing is None or standing.directory is None or _is_named(backups, standing.directory):
            write_beside_data(records / FAILURE_FILE, ScheduledFailure(each.failure, remedy, name, cause))
        _write_record(records, replace(each, failure="", remedy="", cause=""))


def _supersede_failure(config: Config, records: Path, backups: Path, is_scheduled: bool) -> None:
    """Forget the scheduled failure, unless the newer result is that of a backup by hand to another directory."""
    failure = read_scheduled_failure(config)
    if failure is None or is_scheduled or failure.directory is None or _is_named(backups, failure.directory):
        (records / FAILURE_FILE).unlink(missing_ok=True)


def read_scheduled_failure(config: Config) -> ScheduledFailure | None:
    """Return the failure that belongs to no recorded backup, if there is one."""
    if (directory := record_directory(config)) is not None:
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            return msgspec.json.decode((directory / FAILURE_FILE).read_bytes(), type=ScheduledFailure)
    return None


def last_failure_at(config: Config) -> int | None:
    """Return the timestamp at which the latest failure that still stands was recorded."""
    times = []
    if (directory := record_directory(config)) is not None:
        names = [_file_name(each.scope, each.is_external) for each in read_backups(config) if each.failure]
        for name in (FAILURE_FILE, *names):
            with suppress(OSError):
                times.append((directory / name).stat().st_mtime_ns // 1000)
    return max(times, default=None)


def record_shortage(config: Config, backups: Path, text: str, next_step: str, kind: str) -> None:
    """
    Record that the disk of a recorded backup is filling up, or with an empty text that it is not.

    :raises OSError: the record cannot be written.
    """
    shortage = (_printable(text), _printable(next_step)) if text else None
    if (directory := record_directory(config)) is not None:
        for each in _backups_in(config, backups):
            if (each.shortage, each.shortage_kind) != (shortage, kind):
                _write_record(directory, replace(each, shortage=shortage, shortage_kind=kind))


def _backups_in(config: Config, backups: Path) -> list[LastBackup]:
    name = _name_of(backups)
    return [each for each in read_backups(config) if os.path.dirname(each.destination) == name]


def read_backups(config: Config, store_id: str | None = None) -> list[LastBackup]:
    """Return the recorded backups of one store or of any. Unreadable records do not count."""
    found = []
    if (directory := record_directory(config)) is not None:
        for scope, is_external in product(get_args(Scope), (False, True)):
            with suppress(OSError, ValueError, msgspec.MsgspecError):
                data = (directory / _file_name(scope, is_external)).read_bytes()
                found.append(msgspec.json.decode(data, type=LastBackup))
    return [each for each in found if store_id in (None, each.store_id)]


def _write_record(directory: Path, backup: LastBackup) -> None:
    write_beside_data(directory / _file_name(backup.scope, backup.is_external), backup)


def write_beside_data(path: Path, record: msgspec.Struct) -> None:
    """Replace a record in the :func:`record_directory`, or raise ``OSError``."""
    status = path.parent.stat()
    owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 and status.st_uid != 0 else None
    replace_durably(path, msgspec.json.encode(record), 0o644, owner)


def _name_of(backups: Path) -> str:
    return _printable(str(backups.absolute()))


def _is_named(backups: Path, name: str) -> bool:
    return name in (_name_of(backups), _printable(os.path.realpath(backups)))


def _printable(text: str) -> str:
    return os.fsencode(text).decode(errors="replace")


def _file_name(scope: Scope, is_external: bool) -> str:
    return f".last-{scope}-backup{'-external' * is_external}"
