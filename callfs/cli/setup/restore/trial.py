"""
The backups that a trial leaves off, and ``callfs setup --promote``, which resumes them.

The setting ``server.trial`` alone isolates the node. The record here only supplies the answers of a promotion.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import msgspec

from callfs.cli.setup import offsite
from callfs.cli.setup.backups import present_store
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.questions import Interview
from callfs.cli.setup.settings import Answers
from callfs.config.schema import TRIAL
from callfs.offline.generation import backups_of
from callfs.offline.reporting import CommandFailed
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import exists


class OldBackups(msgspec.Struct, frozen=True):
    """
    The nightly backups that an ordinary restore would have resumed.

    :param directory: the default answer for their directory, if it is known. It has not been checked.
    :param is_offsite: whether they are also sent to the repository in ``offsite.env``.
    :param saves_settings: whether they include the settings and the secrets.
    """

    directory: str | None = None
    is_offsite: bool = False
    saves_settings: bool = False

    def save(self, path: Path) -> None:
        """Write the record."""
        replace_durably(path, msgspec.json.encode(self))


def promotion_answers(interview: Interview, installation: Installation) -> Answers:
    """
    Return the answers that make a trial the real server, or that finish an interrupted promotion.

    :raises CommandFailed: the server is no trial.
    """
    config, path, old = installation.config, installation.trial_record, OldBackups()
    if exists(path):
        try:
            old = msgspec.json.decode(path.read_bytes(), type=OldBackups)
        except msgspec.DecodeError:
            raise CommandFailed(f"{path} is damaged; delete it, and add --backup-dir DIR") from None
    elif not config.server.trial:
        raise CommandFailed("this server is not a trial, so nothing was changed; omit --promote")
    answers = interview.restore_answers(config, old.directory, present_store(config), lacks_listener=False)
    if config.server.trial:
        answers = replace(answers, services={**answers.services, TRIAL: None})
    if old.is_offsite and answers.backup_directory is not None:
        answers = replace(answers, repository=offsite.present_repository(installation.config_file))
    return replace(answers, saves_settings=old.saves_settings)


def promotion_warnings(installation: Installation, answers: Answers) -> Iterator[str]:
    """Yield the consequences of a promotion."""
    yield (
        "the trial keeps the changes that were made on it, and lacks those of the old server since the restored "
        "backup; for a newer backup, move the data away and restore again instead"
    )
    if (directory := answers.backup_directory) is not None and (store_id := present_store(installation.config)):
        backups = backups_of(directory, store_id)
        newest = max(backups, key=lambda each: backups[each].at, default=None)
        such = "" if newest is None else f", whose newest is {newest}"
        yield f"this server takes over, so restores no longer use the old server's backups{such}"
    if bucket := installation.config.backend.s3_bucket_name:
        yield f"this server takes over the bucket {bucket}; if the old one still runs, both will lose files"
    if answers.repository is not None:
        yield f"the first backup is sent to {answers.repository} at once"
