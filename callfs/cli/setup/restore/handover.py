"""Gives the old server's backups to the service's user, whose ID may differ on this machine."""

import pwd
from collections.abc import Iterator
from functools import partial

from callfs.cli.setup import checks, offsite
from callfs.cli.setup.backups import adopt, adopt_backups
from callfs.cli.setup.settings import Answers
from callfs.cli.setup.step import Step
from callfs.runtime.file_status import exists


def handover_steps(answers: Answers, account: pwd.struct_passwd) -> Iterator[Step]:
    """Yield the steps for the backup directory and for a local repository."""
    if (directory := answers.backup_directory) is not None and exists(directory):
        text = f"Give the backups in {directory} to the user {account.pw_name}"
        yield Step(text, partial(adopt_backups, directory, account))
    place = answers.repository.directory if answers.repository else None
    if place and offsite.is_repository(str(place)) and not checks.may_access(account, "-w", place):
        text = f"Give {place} to the user {account.pw_name}"
        yield Step(text, partial(adopt, place, offsite.REPOSITORY_ENTRIES, account))
