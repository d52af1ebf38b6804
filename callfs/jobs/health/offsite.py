"""
The results of a node's off-site backups, and the findings about them. Everything in this module blocks.

Like the record of the last backup, each result is a hidden file beside the node's data.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.config.schema import Config
from callfs.jobs.health import second_copy
from callfs.jobs.health.last_backup import record_directory
from callfs.jobs.health.second_copy import SecondCopy
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import matching
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

_PREFIX = ".offsite-backup-"
_HOUR = 3600 * 1_000_000
_RUN_AGAIN = "run the backup again (systemctl start callfs-backup)"


class OffsiteRecord(msgspec.Struct, frozen=True, kw_only=True):
    """
    The state of the backups to one repository.

    :param repository: its address, without any password.
    :param since: the time of the first attempt.
    :param at: the time of the newest complete backup that it has, if any.
    :param checks: the number of checks that it has passed. A failed check is therefore repeated on the same data.
    :param failure: why the latest attempt failed, if it did.
    :param is_damaged: whether that was because of damage in the repository.
    :param shares: the number of shares in the latest check, by which the one that found damage is repeated.
    :param take_back: the command that makes this store the owner, if it has diverged. ``failure`` has the reason.
    :param second_writer: the evidence for another copy, if this store is the owner.
    :param is_deferred: whether only a restore has made a backup so far, which is not sent.
    :param installation: the ID of the one that made the latest attempt, if it was recorded.
    :param line: the number of the line of this node's last snapshot, if that is known.
    """

    repository: str
    since: int
    at: int | None = None
    checks: int = 0
    failure: str = ""
    is_damaged: bool = False
    shares: int = 0
    take_back: str = ""
    is_deferred: bool = False
    installation: str = ""
    line: int | None = None
    second_writer: SecondCopy | None = None


def record_path(config: Config, repository_file: Path) -> Path | None:
    """Return the record for a file that describes a repository, or ``None`` if the node has no disk."""
    if (directory := record_directory(config)) is None:
        return None
    return directory / (_PREFIX + hashlib.sha256(os.fsencode(repository_file.resolve())).hexdigest()[:8])


def record_paths(config: Config) -> list[Path]:
    """Return the records of all repositories."""
    if (directory := record_directory(config)) is None:
        return []
    return matching(directory, _PREFIX + "?" * 8)


def read_record(path: Path | None) -> OffsiteRecord | None:
    """Return a record, if it exists and can be read."""
    if path is not None:
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            return msgspec.json.decode(path.read_bytes(), type=OffsiteRecord)
    return None


def write_record(path: Path, record: OffsiteRecord) -> None:
    """Replace a record, or raise ``OSError``."""
    status = path.parent.stat()
    owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 else None
    replace_durably(path, msgspec.json.encode(record), 0o644, owner)


def check_offsite(config: Config, now: int) -> list[Finding]:
    """Return a finding for each repository to which this node sends backups."""
    paths = record_paths(config)
    return [describe(path, read_record(path), now, config.integrity.max_backup_age) for path in paths]


def describe(path: Path, record: OffsiteRecord | None, now: int, max_age_seconds: float) -> Finding:
    """
    Return the finding for the record in a file.

    :param max_age_seconds: the age at which a backup is overdue, or 0 if it never is.
    """
    subject = about(Kind.OFFSITE_BACKUP, str(path))
    otherwise = f"if you have stopped these backups, run callfs setup --no-offsite, or delete {path}"

    def problem(code: Code, text: str, step: str) -> Finding:
        step += f"; {otherwise}"
        return Finding(code, subject, text, step, Verdict.NEEDS_ATTENTION, alarm="offsite_backup", is_advisory=True)

    def shared(found: SecondCopy, repository: str) -> Finding:
        found = msgspec.structs.replace(found, text=f"{repository}: {found.text}")
        return second_copy.describe(found, subject, Code.OFFSITE_TAKEN_OVER, "offsite_backup", otherwise)

    if record is None:
        return problem(Code.OFFSITE_RECORD_UNREADABLE, "its record cannot be read", _RUN_AGAIN)
    if record.at is None:
        text = f"{record.repository} has no complete backup from this node yet"
    else:
        text = f"{record.repository} has the backup of {time_text(record.at)}"
    if record.take_back:
        return shared(SecondCopy(record.failure, record.take_back, is_diverged=True), record.repository)
    if record.is_damaged:
        step = (
            f"start a new repository with callfs setup --offsite REPOSITORY, or repair this one with restic and "
            f"{_RUN_AGAIN}"
        )
        return problem(Code.OFFSITE_DAMAGED, f"{record.repository} is damaged: {record.failure}", step)
    if record.failure:
        return problem(
            Code.OFFSITE_FAILED,
            f"{text}; the last attempt failed: {record.failure}",
            f"correct the cause, such as the credentials in offsite.env, and {_RUN_AGAIN}",
        )
    age = now - (record.at or record.since)
    if age < -_HOUR:  # such a record would hide that the backups have stopped
        return problem(
            Code.OFFSITE_RECORD_IN_FUTURE,
            f"{text}; its record is dated in the future",
            f"check the clock, and {_RUN_AGAIN}",
        )
    if 0 < max_age_seconds * 1_000_000 < age:
        return problem(
            Code.OFFSITE_OVERDUE,
            f"{text}; the next is overdue",
            f"see journalctl -u callfs-backup, and {_RUN_AGAIN}",
        )
    if record.second_writer is not None:
        return shared(record.second_writer, record.repository)
    return Finding(Code.OK, subject, text)
