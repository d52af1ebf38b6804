"""``callfs backup --offsite``: sends the new backup to a restic repository, and records the result."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click
from msgspec.structs import replace

from callfs.cli.interrupt import cleanup_on_signal
from callfs.cli.json_report import record
from callfs.cli.store_job import TERMINAL, format_error
from callfs.config.schema import Config
from callfs.jobs.health.offsite import OffsiteRecord, read_record, record_path, write_record
from callfs.offline.generation import NoBackup, Periods, read_manifest
from callfs.offline.offsite import transfer
from callfs.offline.offsite.repository import KEEP_ALL, Repository
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import select_expired, series_of
from callfs.offline.reporting import CommandFailed
from callfs.runtime.clock import system_clock
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.quantities import count_text, size_text

CACHE = ".offsite-cache"
_FULL = re.compile(r"quota|no space|\bfull\b|insufficient|cap.exceeded", re.IGNORECASE)
_TIME_LIMIT_SECONDS = 20 * 3600
"""A slow or stuck upload must not prevent the next night's local backup. Restic later reuses what has arrived."""


def refuse_remote(text: str) -> None:
    """Raise a usage error if the directory for the backups looks like the address of another machine."""
    # A name with a time of day, such as "backup-04:00", is local.
    if re.match(r"[^/:]*:(?!\d)", text):
        raise click.UsageError(
            "DIR is a local directory, and cannot be a remote server or bucket. To send the backups off-site too, "
            "run 'callfs setup --offsite REPOSITORY', or add --offsite FILE. For a local directory with this name, "
            "start it with ./"
        )


class OffsiteBackup:
    """
    The off-site part of one run. Its methods block. Nothing that is wrong with it prevents the local backup.

    :param repository_file: the file with restic's variables.
    :param verify_every: the number of runs that together read back the whole repository.
    """

    def __init__(self, config: Config, repository_file: Path, verify_every: int) -> None:
        self._verify_every = verify_every
        self._file = repository_file
        self._record_path = record_path(config, repository_file)
        name, known = None, read_record(self._record_path)
        with suppress(CommandFailed):
            name = str(Repository.read(repository_file))
        if known is None or name not in (None, known.repository):
            known = OffsiteRecord(repository=name or "the repository", since=system_clock())
        self._record = known

    @property
    def is_first(self) -> bool:
        """Whether restic will read all content, which the local backup must therefore verify."""
        return self._record_path is not None and self._record.at is None

    def run(self, generation: Path, *, keep: int, has_own_rules: bool, is_complete: bool, omits_s3: bool) -> None:
        """
        Send a backup, check the repository, and apply the backup's rules to its series.

        :param has_own_rules: whether a --keep option was given. Otherwise the earlier calendar rules continue.
        :param is_complete: whether no content is missing. Otherwise the backup is sent, but displaces no other.
        :param omits_s3: see :func:`select_expired`.
        :raises CommandFailed: one of the steps has failed, which has been recorded.
        """
        with suppress(OSError):  # a full data disk is no reason not to send
            self._save()
        try:
            about = read_manifest(generation)
            with self._open(generation.parent) as restic:
                repository = restic.repository
                sent = transfer.send(restic, generation, is_complete, has_own_rules)
                _report(repository, sent)
                if is_complete:
                    self._record = replace(self._record, at=about.at)
                checks = self._record.checks if self._record_path else about.sequence
                transfer.check(restic, checks, self._verify_every)
                self._record = replace(self._record, checks=checks + 1, failure="", is_damaged=False)
                if is_complete and not repository.keeps_all:
                    expired = select_expired(sent.series, keep, sent.series[-1].about.periods, omits_s3)
                    transfer.remove(restic, expired)
                    _report_removed(len(expired))
            self._save()
        except (CommandFailed, NoBackup, OSError) as error:
            cause = os.fsencode(format_error(error)).decode(errors="replace")
            if _FULL.search(cause):
                command = f"callfs backup --prune --keep N --offsite {self._file} {generation.parent}"
                cause += f". If the repository is full, enlarge it, or keep fewer snapshots with '{command}'"
            is_damaged = self._record.is_damaged or isinstance(error, transfer.RepositoryDamaged)
            self._record = replace(self._record, failure=cause, is_damaged=is_damaged)
            with suppress(OSError):
                self._save()
            raise CommandFailed(f"the off-site backup failed: {cause}") from error

    def prune(self, newest: Path, keep: int, periods: Periods, omits_s3: bool) -> None:
        """Apply rules to the series of a local backup, without sending anything."""
        with self._open(newest.parent) as restic:
            if restic.repository.keeps_all:
                raise CommandFailed(f"{self._file} sets {KEEP_ALL}, so no snapshot was removed")
            if self._record.is_damaged:
                raise CommandFailed(
                    f"{restic.repository} is damaged, so no snapshot was removed; see 'callfs status'"
                )
            series = series_of(read_manifest(newest), transfer.list_snapshots(restic))
            expired = select_expired(series, keep, periods, omits_s3)
            transfer.make_room(restic, expired)
        _report_removed(len(expired))

    @contextmanager
    def _open(self, backups: Path) -> Iterator[Restic]:
        repository, written = Repository.read(self._file), [backups / CACHE]
        if repository.directory is not None:
            require_disk(repository.directory)
            written.append(repository.directory)
        restic = Restic(repository, cache=backups / CACHE, seconds=_TIME_LIMIT_SECONDS, report=TERMINAL)
        with preserve_ownership(written), cleanup_on_signal(restic.interrupt):
            yield restic

    def _save(self) -> None:
        if self._record_path is not None:
            write_record(self._record_path, self._record)


def _report_removed(count: int) -> None:
    record(removed_snapshots=count)
    if count:
        TERMINAL.say(f"Removed {count_text(count, 'older snapshot')}.")


def _report(repository: Repository, sent: transfer.Sent) -> None:
    snapshot = sent.series[-1].id[:8]
    record(snapshot=snapshot, sent_files=sent.read_files, sent_bytes=sent.added_bytes, removed_snapshots=0)
    TERMINAL.say(
        f"Sent to {repository} as the snapshot {snapshot}, with {size_text(sent.added_bytes)} of new data."
    )
