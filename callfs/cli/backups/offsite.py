"""``callfs backup --offsite``: sends the new backup to a restic repository, and records the result."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import replace

from callfs.cli.interrupt import cleanup_on_signal
from callfs.cli.json_report import record
from callfs.cli.store_job import TERMINAL, format_error
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.jobs.health.offsite import OffsiteRecord, read_record, record_path, write_record
from callfs.offline.generation import NoBackup, read_manifest
from callfs.offline.offsite import transfer
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import select_expired
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.quantities import count_text, size_text

CACHE = ".offsite-cache"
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
            known = OffsiteRecord(repository=name or "the repository", since=wall_clock())
        self._record = known

    @property
    def is_first(self) -> bool:
        """Whether restic will read all content, which the local backup must therefore verify."""
        return self._record_path is not None and self._record.at is None

    def run(self, generation: Path, *, keep: int, is_complete: bool, omits_s3: bool) -> None:
        """
        Send a backup, check the repository, and apply the backup's rules to its series.

        :param is_complete: whether no content is missing. Otherwise the backup is sent, but displaces no other.
        :param omits_s3: see :func:`select_expired`.
        :raises CommandFailed: one of the steps has failed, which has been recorded.
        """
        with suppress(OSError):  # a full data disk is no reason not to send
            self._save()
        cache = generation.with_name(CACHE)
        try:
            about, repository = read_manifest(generation), Repository.read(self._file)
            restic = Restic(repository, cache=cache, seconds=_TIME_LIMIT_SECONDS, report=TERMINAL)
            written = filter(None, (cache, repository.directory))
            with preserve_ownership(written), cleanup_on_signal(restic.interrupt):
                sent = transfer.send(restic, generation)
                _report(repository, sent)
                if is_complete:
                    self._record = replace(self._record, at=about.at)
                checks = self._record.checks if self._record_path else about.sequence
                transfer.check(restic, checks, self._verify_every)
                self._record = replace(self._record, checks=checks + 1, failure="", is_damaged=False)
                if is_complete and not repository.keeps_all:
                    expired = select_expired(sent.series, keep, about.periods, omits_s3)
                    transfer.remove(restic, expired)
                    record(removed_snapshots=len(expired))
                    if expired:
                        TERMINAL.say(f"Removed {count_text(len(expired), 'older snapshot')}.")
            self._save()
        except (CommandFailed, NoBackup, OSError) as error:
            cause = os.fsencode(format_error(error)).decode(errors="replace")
            is_damaged = isinstance(error, transfer.RepositoryDamaged)
            self._record = replace(self._record, failure=cause, is_damaged=is_damaged)
            with suppress(OSError):
                self._save()
            raise CommandFailed(f"the off-site backup failed: {cause}") from error

    def _save(self) -> None:
        if self._record_path is not None:
            write_record(self._record_path, self._record)


def _report(repository: Repository, sent: transfer.Sent) -> None:
    snapshot = sent.series[-1].id[:8]
    record(snapshot=snapshot, sent_files=sent.read_files, sent_bytes=sent.added_bytes, removed_snapshots=0)
    TERMINAL.say(
        f"Sent to {repository} as the snapshot {snapshot}, with {size_text(sent.added_bytes)} of new data."
    )
