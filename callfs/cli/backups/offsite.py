"""``callfs backup --offsite``: sends the new backup to a restic repository, and records the result."""

import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click
from msgspec.structs import replace

from callfs.cli.backups.divergence import Diverged, as_error, divergence_text, review
from callfs.cli.interrupt import cleanup_on_signal
from callfs.cli.json_report import record
from callfs.cli.store_job import TERMINAL, format_error
from callfs.config.schema import Config
from callfs.jobs.health.last_backup import last_scheduled, read_backups
from callfs.jobs.health.offsite import OffsiteRecord, read_record, record_path, write_record
from callfs.offline.continuity import Copy
from callfs.offline.generation import CLUSTER, About, NoBackup, Periods, history, read_manifest
from callfs.offline.lineage import ORIGINAL
from callfs.offline.lines import is_diverged, previous_of
from callfs.offline.offsite import transfer
from callfs.offline.offsite.download import damage_mark
from callfs.offline.offsite.repository import KEEP_ALL, Repository
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import (
    Snapshot,
    manifests_of,
    next_snapshot,
    select_expired,
    series_of,
    snapshot_of,
    standing,
)
from callfs.offline.reporting import CommandFailed
from callfs.runtime.clock import system_clock
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import count_text, size_text

CACHE = ".offsite-cache"
_FULL = re.compile(r"quota|no space|\bfull\b|insufficient|cap.exceeded", re.IGNORECASE)
_DOWNLOAD_LIMIT = re.compile(r"Load\(<data.*(\bcap\b|cap_|quota|limit|denied|forbidden|\(403\))", re.IGNORECASE)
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
    :param verify_every: the number of runs that together read back the whole repository, or 0.
    :param takes_over: whether this store becomes the owner in any case.
    :param is_deferred: whether to send nothing, because a restore is making this backup.
    """

    def __init__(
        self,
        config: Config,
        repository_file: Path,
        verify_every: int,
        *,
        takes_over: bool = False,
        is_deferred: bool = False,
    ) -> None:
        self._config = config
        self._takes_over = takes_over
        self._verify_every = verify_every
        self._file = repository_file
        self._record_path = record_path(config, repository_file)
        name, known = None, read_record(self._record_path)
        with suppress(CommandFailed):
            name = str(Repository.read(repository_file))
        if known is None or name not in (None, known.repository):
            known = OffsiteRecord(repository=name or "the repository", since=system_clock())
        self._record = replace(known, is_deferred=is_deferred)

    @property
    def is_first(self) -> bool:
        """Whether restic will read all content, which the local backup must therefore verify."""
        return self._record_path is not None and self._record.at is None

    def last_sender(self) -> str | None:
        """Return the installation that made this node's last attempt, if that is recorded."""
        if (known := read_record(self._record_path)) is None:
            return None
        return known.installation or ORIGINAL

    def run(
        self,
        generation: Path,
        *,
        copy: Copy,
        keep: int,
        has_own_rules: bool,
        is_complete: bool,
        has_gap: bool,
    ) -> None:
        """
        Send a backup, check the repository, and apply the backup's rules to its series.

        :param has_own_rules: whether a --keep option was given. Otherwise the earlier calendar rules apply too.
        :param is_complete: whether no content is missing. Otherwise the backup is sent, but displaces no other.
        :param has_gap: see :func:`select_expired`.
        :raises CommandFailed: one of the steps has failed, which has been recorded.
        :raises Diverged: they have succeeded, but another copy of the store owns the snapshots.
        """
        self._record = replace(self._record, installation=copy.lineage.id)
        with suppress(OSError):  # a full data disk is no reason not to send
            self._save()
        if self._record.is_deferred:
            TERMINAL.say("This backup is not sent off-site, because 'callfs setup --restore' has not finished.")
            return
        try:
            about = read_manifest(generation)
            with self._open(generation.parent) as restic:
                snapshots = transfer.list_snapshots(restic, TERMINAL)
                new = next_snapshot(about, copy, snapshots, self._takes_over)
                new = new._replace(is_complete=is_complete, has_gap=has_gap)
                new = _send(restic, generation, new, snapshots, has_own_rules)
                assert new.about.line is not None
                at = about.at if is_complete else self._record.at
                self._record = replace(self._record, at=at, line=new.about.line.number)
                self._check(restic, new, damage_mark(restic, generation.parent))
                snapshots = transfer.list_snapshots(restic)  # the upload may have taken hours
                own = self._standing(new.about, copy.lineage.id, snapshots)
                diverged = self._review(own, snapshots, generation.parent)
                if is_complete and not (restic.repository.keeps_all or self._takes_over):
                    expired = self._select_expired(own, snapshots, keep, new.about.periods, has_gap)
                    transfer.remove(restic, expired)
                    _report_removed(len(expired))
            self._save()
        except (CommandFailed, NoBackup, OSError) as error:
            raise CommandFailed(f"the off-site backup failed: {self._record_failure(error, generation)}") from error
        if diverged is not None:
            raise Diverged(f"in {self._record.repository}, {diverged}")

    def _standing(self, about: About, installation: str, snapshots: list[Snapshot]) -> About:
        if (own := standing(about, installation, self._record.line, snapshots)) is None:
            raise CommandFailed(
                "no snapshot was removed, because this restored installation has not taken over the repository "
                "yet. Send a backup first. If there is no room for that, use 'restic forget --prune'"
            )
        return own

    def _review(self, own: About, snapshots: list[Snapshot], backups: Path) -> Diverged | None:
        def removal(kept: list[About]) -> str:
            ids = " ".join(snapshot_of(each, snapshots).id[:8] for each in kept)
            return f"(. {shlex.quote(str(self._file.absolute()))}; restic forget --prune {ids})"

        found = review(own, manifests_of(own, snapshots), "the repository", _namer(snapshots), backups, removal)
        self._record = replace(self._record, take_back="", second_writer=found)
        if found is not None and found.is_diverged:
            self._record = replace(self._record, failure=found.text, take_back=found.command, second_writer=None)
        return as_error(found)

    def _select_expired(
        self, about: About, snapshots: list[Snapshot], keep: int, periods: Periods, has_gap: bool
    ) -> list[Snapshot]:
        job, continued = last_scheduled(read_backups(self._config, about.store_id)), None
        if job is not None and job.scope == "cluster":
            continued = self._config.instance_discovery.instance_id
        return select_expired(about, snapshots, keep, periods, has_gap, continued)

    def _check(self, restic: Restic, new: Snapshot, mark: Path) -> None:
        checks = self._record.checks if self._record_path else new.about.sequence
        shares = self._verify_every
        if exists(mark):
            shares = 1
        elif self._record.is_damaged:  # another share would pass, and end the alarm
            shares = self._record.shares or shares
        self._record = replace(self._record, shares=shares)
        transfer.check(restic, checks, shares)
        mark.unlink(missing_ok=True)
        self._record = replace(self._record, checks=checks + 1, failure="", is_damaged=False)

    def _record_failure(self, error: Exception, generation: Path) -> str:
        """Record an error for the status, and return its message with any advice."""
        cause = _as_text(format_error(error))
        if _DOWNLOAD_LIMIT.search(cause):
            cause += (
                ". If the provider limits downloads, raise that limit, or check less with --offsite-verify-every"
            )
        elif _FULL.search(cause):
            scope = " --cluster" if generation in history(generation.parent, CLUSTER) else ""
            command = f"callfs backup{scope} --prune --keep N --offsite {self._file} {generation.parent}"
            cause += f". If the repository is full, enlarge it, or keep fewer snapshots with '{command}'"
        is_damaged = self._record.is_damaged or isinstance(error, transfer.RepositoryDamaged)
        self._record = replace(self._record, failure=cause, is_damaged=is_damaged, take_back="")
        with suppress(OSError):
            self._save()
        return cause

    def prune(self, newest: Path, installation: str, keep: int, periods: Periods, counts_s3: bool) -> None:
        """Apply rules to the series of a local backup, without sending anything."""
        with self._open(newest.parent) as restic:
            if restic.repository.keeps_all:
                raise CommandFailed(f"{self._file} sets {KEEP_ALL}, so no snapshot was removed")
            if self._record.is_damaged:
                raise CommandFailed(
                    f"{restic.repository} is damaged, so no snapshot was removed; see 'callfs status'"
                )
            about = read_manifest(newest)
            recorded = [each for each in read_backups(self._config) if each.at == about.at]
            has_gap = counts_s3 or any(each.files_elsewhere for each in recorded)
            snapshots = transfer.list_snapshots(restic, TERMINAL)
            own = self._standing(replace(about, line=None), installation, snapshots)
            expired = self._select_expired(own, snapshots, keep, periods, has_gap)
            transfer.make_room(restic, expired)
        _report_removed(len(expired))
        if is_diverged(own):
            reason = divergence_text(own, manifests_of(own, snapshots), _namer(snapshots))
            raise Diverged(f"{reason}. Only the snapshots that this server has sent since then were pruned")

    @contextmanager
    def _open(self, backups: Path) -> Iterator[Restic]:
        repository, written = Repository.read(self._file), [backups / CACHE]
        if repository.directory is not None:
            require_disk(repository.directory)
            written.append(repository.directory)
        restic = Restic(
            repository, cache=backups / CACHE, seconds=_TIME_LIMIT_SECONDS, tolerates_old=True, report=TERMINAL
        )
        with preserve_ownership(written), cleanup_on_signal(restic.interrupt):
            yield restic

    def _save(self) -> None:
        if self._record_path is not None:
            write_record(self._record_path, self._record)


def _send(
    restic: Restic, generation: Path, new: Snapshot, snapshots: list[Snapshot], has_own_rules: bool
) -> Snapshot:
    series = series_of(new.about, snapshots)
    same_form = [each for each in series if each.about.instance_id == new.about.instance_id]
    previous = previous_of(new.about, [each.about for each in same_form or series])
    if previous is not None and not has_own_rules:
        new = new._replace(about=replace(new.about, periods=new.about.periods.extended(previous.periods)))
    sent = transfer.send(restic, generation, new, None if previous is None else snapshot_of(previous, series))
    _report(restic.repository, sent)
    return sent.snapshot


def _namer(snapshots: list[Snapshot]) -> Callable[[About], str]:
    return lambda about: f"the snapshot {snapshot_of(about, snapshots)}"


def _as_text(text: str) -> str:
    return os.fsencode(text).decode(errors="replace")


def _report_removed(count: int) -> None:
    record(removed_snapshots=count)
    if count:
        TERMINAL.say(f"Removed {count_text(count, 'older snapshot')}.")


def _report(repository: Repository, sent: transfer.Sent) -> None:
    snapshot = sent.snapshot.id[:8]
    record(snapshot=snapshot, sent_files=sent.read_files, sent_bytes=sent.added_bytes, removed_snapshots=0)
    TERMINAL.say(
        f"Sent to {repository} as the snapshot {snapshot}, with {size_text(sent.added_bytes)} of new data."
    )
