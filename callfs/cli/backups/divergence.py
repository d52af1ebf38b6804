"""Reads what decides the line of a backup, and words the result; see :mod:`callfs.offline.lines`."""

import os
import pwd
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread

from callfs.cli.backups.recording import is_scheduled
from callfs.cli.json_report import record
from callfs.cli.store_job import TERMINAL
from callfs.config.schema import Config
from callfs.errors import CallFSError
from callfs.fs.changes.position import Point, has_other_entry, read_position
from callfs.jobs.health.second_copy import SecondCopy, record_second_copy
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.choice import comparable
from callfs.offline.continuity import Copy
from callfs.offline.generation import CLUSTER, About, backups_of, history, read_manifest
from callfs.offline.lineage import read_lineage
from callfs.offline.lines import (
    choose,
    is_diverged,
    is_same_line,
    may_expire,
    newest_of_owner,
    rivals,
    second_writer,
)
from callfs.offline.reporting import CommandFailed
from callfs.runtime.quantities import count_text


class Diverged(CommandFailed):
    """A backup was made, but another copy of the store owns the backups."""


async def read_copy(store: IMetadataStore, reactor: Any, config: Config, directory: Path, instance_id: str) -> Copy:
    """Return the state of an open store. The result's methods block, so call them in a thread."""

    def ask(point: Point) -> Any:
        return Deferred.fromCoroutine(has_other_entry(store, point))

    @cache
    def differs(point: Point) -> bool:
        with suppress(CallFSError):  # the backup must not depend on the store after its export
            return bool(blockingCallFromThread(reactor, ask, point))
        return False

    earlier = [each.position for each in history(directory, instance_id, store.store_id).values()]
    # A backup of the cluster has confirmed that its node's copy is current.
    may_lag = bool(config.raft_metadata) and instance_id != CLUSTER
    return Copy(await read_lineage(store), await read_position(store, reversed(earlier)), may_lag, differs)


def review(
    new: About,
    backups: Sequence[About],
    place: str,
    name: Callable[[About], str],
    directory: Path,
    removal: Callable[[list[About]], str],
) -> SecondCopy | None:
    """
    Report what a new backup has found of other copies of the store, and return what the status must show.

    :param place: the words for the directory or the repository.
    :param name: returns the words for a backup.
    :param directory: the local backup directory of the running command.
    :param removal: returns the command that removes some backups.
    """
    if is_diverged(new):
        record(diverged=True)
        return SecondCopy(divergence_text(new, backups, name), take_over_command(directory), is_diverged=True)
    if new.line is not None and new.line.serial in (new.line.takeover, new.claim.term) and len(backups) > 1:
        TERMINAL.say(f"This installation has taken over {place}. Restores from there now use its backups.")
    backups = comparable(new, backups, None)
    chosen, others = choose(new, backups)
    if (writer := second_writer(new, backups)) is not None:
        text = f"another copy of this store also makes backups, such as {name(writer)}"
    elif chosen is None or not is_same_line(chosen, new):
        rival = chosen or next(each for each in others if each.at != new.at)
        text = f"a restore would not choose this store's backups, because another copy has made {name(rival)}"
    else:
        _report_kept(new, backups, removal)
        return None
    found = SecondCopy(text, take_over_command(directory))
    TERMINAL.warn(f"Warning: {found.text}; {found.next_step}.")
    return found


def _report_kept(new: About, backups: Sequence[About], removal: Callable[[list[About]], str]) -> None:
    """Name the backups of other lines, which no rule of this store removes."""
    ends = rivals(new, backups)
    related = [each for each in backups if any(each is end or is_same_line(each, end) for end in ends)]
    if kept := [each for each in related if not may_expire(new, each)]:
        TERMINAL.warn(
            f"Kept {count_text(len(kept), 'backup')} from another copy or an abandoned state of this store. Once "
            f"you no longer need {'it' if len(kept) == 1 else 'them'}, run: {removal(kept)}"
        )


def divergence_text(own: About, backups: Sequence[About], name: Callable[[About], str]) -> str:
    """Return the reason why a store is not the owner."""
    valid = [each for each in backups if not is_diverged(each) and each.at != own.at]
    if not valid:
        return "another copy of this store owns the backups"
    owner = max(reversed(valid), key=lambda each: each.claim)
    if owner.claim.installation == own.claim.installation:
        head = newest_of_owner([each for each in valid if each.instance_id == own.instance_id]) or owner
        return (
            f"this store does not continue {name(head)}: it has gone back in time, or there is a second copy of it"
        )
    if own.claim.installation in owner.claim.replaces:
        return f"another installation of this store has taken over, and has made {name(owner)}"
    return f"this restored copy lacks changes that another installation has backed up, as in {name(owner)}"


def review_directory(config: Config, generation: Path) -> Diverged | None:
    """Report and record what a new local backup has found, and return the error if its store has diverged."""
    directory, store_id = generation.parent, read_manifest(generation).store_id
    backups = backups_of(directory, store_id)

    def removal(kept: list[About]) -> str:
        return shlex.join(["rm", "-r", *(_path_of(each, backups) for each in kept)])

    found = review(backups[generation], list(backups.values()), str(directory), namer(backups), directory, removal)
    try:
        record_second_copy(config, directory, found)
    except OSError as error:
        TERMINAL.warn(f"Warning: the status will not show whether this store has diverged: {error.strerror}.")
    return as_error(found)


def namer(backups: Mapping[Path, About]) -> Callable[[About], str]:
    """Return the function that words a backup in a directory."""
    return lambda about: f"the backup {_path_of(about, backups)}"


def _path_of(about: About, backups: Mapping[Path, About]) -> str:
    return next(str(path.absolute()) for path, each in backups.items() if each is about)


def as_error(found: SecondCopy | None) -> Diverged | None:
    """Return the error for a store that has diverged."""
    if found is None or not found.is_diverged:
        return None
    return Diverged(f"{found.text}. This backup was made, but a restore may pass over it; {found.next_step}")


def take_over_command(directory: Path) -> str:
    """Return the running command with ``--take-over``, so that its backup has the usual content and rules."""
    command = ["callfs", *sys.argv[1:], "--take-over"]
    if is_scheduled(directory):
        with suppress(KeyError):
            command = ["runuser", "-u", pwd.getpwuid(os.geteuid()).pw_name, "--", *command]
    values = (each.rpartition("=")[2] for each in sys.argv[2:])
    if any(not os.path.isabs(each) and os.path.exists(each) for each in values):
        return f"cd {shlex.quote(os.getcwd())} && {shlex.join(command)}"
    return shlex.join(command)
