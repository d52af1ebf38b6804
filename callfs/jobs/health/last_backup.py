"""
The record of the last verified backup that was made on a node. Everything in this module blocks.

It is a hidden file beside the node's data, so that a backup can write it without the daemon or a quorum.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

from callfs.config.schema import Config
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.runtime.durable_files import replace_durably

Scope = Literal["node", "cluster"]


class LastBackup(msgspec.Struct, frozen=True, kw_only=True):
    """
    A complete backup whose content was verified.

    :param at: when the backup was made, in microseconds since the epoch.
    :param destination: the absolute path of the backup.
    :param omits_s3: whether the store had content only in S3 that the backup lacks.
    :param is_external: whether it is on another disk than the data. :func:`record_backup` determines this.
    :param failure: why the latest attempt at a newer backup in the same directory failed, if it did.
    """

    at: int
    store_id: str
    scope: Scope
    destination: str
    omits_s3: bool = False
    is_external: bool = False
    failure: str = ""


def record_directory(config: Config) -> Path | None:
    """Return the directory of the records, or ``None`` if the node keeps neither content nor metadata on a disk."""
    if config.backend.localfs_root_path is not None:
        return config.backend.localfs_root_path
    path = config.metadata_path
    return path if path is None or config.raft_metadata else path.parent


def record_backup(config: Config, backup: LastBackup) -> None:
    """
    Record a backup that has just been made. Each scope has one record for external backups and one for others.

    :raises OSError: the record cannot be written, for example on a read-only disk. The backup is still valid.
    """
    if (directory := record_directory(config)) is None:
        return
    destination = Path(backup.destination)
    is_external = destination.exists() and is_on_other_disk(destination, config.data_paths())
    _write_record(directory, replace(backup, destination=_printable(backup.destination), is_external=is_external))


def record_failure(config: Config, backups: Path, reason: str) -> None:
    """
    Record that a backup failed, until the next one succeeds. This applies only to a recorded backup's directory.

    :raises OSError: the record cannot be written.
    """
    if (directory := record_directory(config)) is not None:
        for each in read_backups(config):
            if os.path.dirname(each.destination) == _printable(str(backups.absolute())):
                _write_record(directory, replace(each, failure=_printable(reason)))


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
    status = directory.stat()
    owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 and status.st_uid != 0 else None
    path = directory / _file_name(backup.scope, backup.is_external)
    replace_durably(path, msgspec.json.encode(backup), 0o644, owner)


def _printable(text: str) -> str:
    return os.fsencode(text).decode(errors="replace")


def _file_name(scope: Scope, is_external: bool) -> str:
    return f".last-{scope}-backup{'-external' * is_external}"
