"""
The record that a backup has met another copy of the store, and its finding. Everything in this module blocks.

Each backup directory has its own hidden file beside the node's data, so that a backup elsewhere ends no alarm.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.config.schema import Config
from callfs.jobs.health.last_backup import record_directory, write_beside_data
from callfs.runtime.file_status import exists, matching
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, Verdict

_PREFIX = ".second-copy-"


class SecondCopy(msgspec.Struct):
    """
    The evidence for another copy.

    :param command: the backup command that makes this store the owner.
    :param is_diverged: whether the other copy is the owner.
    """

    text: str
    command: str
    is_diverged: bool = False

    def __post_init__(self) -> None:
        self.text, self.command = (os.fsencode(each).decode(errors="replace") for each in (self.text, self.command))

    @property
    def next_step(self) -> str:
        """What the owner should do."""
        return f"if this is the server to keep, stop any other copy, and run {self.command}"


def record_second_copy(config: Config, backups: Path, found: SecondCopy | None) -> None:
    """Record the result of a backup into a directory, or raise ``OSError``."""
    if (directory := record_directory(config)) is None:
        return
    path = directory / (_PREFIX + hashlib.sha256(os.fsencode(backups.resolve())).hexdigest()[:8])
    if found is not None:
        write_beside_data(path, found)
    elif exists(path):
        path.unlink()


def record_paths(config: Config) -> list[Path]:
    """Return the records of all directories."""
    directory = record_directory(config)
    return [] if directory is None else matching(directory, _PREFIX + "?" * 8)


def check_second_copies(config: Config) -> list[Finding]:
    """Return a finding for each backup directory that another copy uses."""
    return [finding for path in record_paths(config) for finding in check_record(path)]


def check_record(path: Path) -> list[Finding]:
    """Return the finding for a record, if it can be read."""
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        found = msgspec.json.decode(path.read_bytes(), type=SecondCopy)
        otherwise = f"if this server no longer backs up to that directory, delete {path}"
        return [describe(found, about(Kind.BACKUP, str(path)), Code.BACKUP_DIVERGED, "backup", otherwise)]
    return []


def describe(found: SecondCopy, subject: Subject, code: Code, alarm: str, otherwise: str) -> Finding:
    """Return a finding. The code and the alarm apply if the store has diverged. Otherwise it is a warning."""
    step = f"{found.next_step}; {otherwise}"
    if found.is_diverged:
        return Finding(code, subject, found.text, step, Verdict.NEEDS_ATTENTION, alarm=alarm, is_advisory=True)
    return Finding(Code.BACKUP_SECOND_WRITER, subject, found.text, step, Verdict.NEEDS_ATTENTION)
