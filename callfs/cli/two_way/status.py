"""The file in which a sync says how it is doing, and ``callfs sync --status``, which prints it."""

import json
import os
import shlex
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from callfs.cli.files.common import local_time, print_json, printable, utc_time
from callfs.cli.output import count_text
from callfs.cli.two_way.disk import DATABASE, STATE
from callfs.cli.two_way.locks import TURN, is_locked
from callfs.runtime.file_status import exists

STATUS = f"{STATE}/status.json"
REFRESH_SECONDS = 60
"""The longest time for which a running sync does not write its status."""
_MAX_AGE_SECONDS = 5 * REFRESH_SECONDS


@dataclass(kw_only=True)
class Status:
    """
    The content of the file. It is only a report, so it is not flushed. The field names are stored.

    :ivar excludes: like ``default_modes``, the options that an answer to the running sync must use too.
    :ivar asks: whether the sync takes answers while it runs.
    :ivar is_busy: whether it has not finished its first pass, or the current one takes a while.
    :ivar is_paused: whether it has not finished a pass since it handed over its turn.
    :ivar transfers: the number of large transfers that are running or queued.
    :ivar waiting: the ``kind``, ``files``, ``message`` and ``advice`` of each question.
    :ivar errors: the ``path``, ``message`` and ``since`` of the first errors. An empty path stands for the sync.
    :ivar told: the notifications that were delivered, and whose cause has not ended.
    """

    remote: str = ""
    excludes: list[str] = field(default_factory=list)
    default_modes: bool = False
    asks: bool = False
    updated_at: float = 0
    agreed_at: float | None = None
    is_busy: bool = False
    is_paused: bool = False
    transfers: int = 0
    waiting: list[dict[str, Any]] = field(default_factory=list)
    errors: list[dict[str, Any]] = field(default_factory=list)
    error_count: int = 0
    told: list[str] = field(default_factory=list)


def read_status(root: str) -> Status:
    """Return the last status, or an empty one."""
    with suppress(OSError, ValueError, TypeError):
        found = json.loads(Path(root, STATUS).read_bytes())
        return Status(**{each.name: found[each.name] for each in fields(Status) if each.name in found})
    return Status()


def write_status(root: str, status: Status) -> None:
    """Replace the status. Raise :class:`OSError` only if the old one may still be there."""
    path, temporary = Path(root, STATUS), Path(root, f"{STATUS}.{os.getpid()}")
    text = json.dumps(asdict(status))
    try:
        temporary.write_text(text)
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        # On a full disk, the old file's own blocks are the only room. A torn file counts as none.
        with open(path, "r+") as file:
            file.write(text)
            file.truncate()


def show_status(root: str, *, as_json: bool) -> bool:
    """Print the status of a directory's sync, and return whether all is well."""
    if not exists(os.path.join(root, DATABASE)):
        raise FileNotFoundError(
            f"{root} has no two-way sync; give the top of a synced directory, and mount its disk"
        )
    status, is_running = read_status(root), is_locked(root, STATE)
    is_current = abs(time.time() - status.updated_at) < _MAX_AGE_SECONDS and (
        is_locked(root, TURN) or status.is_paused
    )
    if is_running and not is_current:
        message = "the sync does not report its status; it is suspended, or has a full disk"
        status.errors.insert(0, {"path": "", "message": message, "since": status.updated_at or None})
        status.error_count += 1
    is_syncing = is_running and is_current and bool(status.is_busy or status.is_paused or status.transfers)
    is_well = is_running and not (is_syncing or status.waiting or status.errors)
    if as_json:
        print_json(
            ok=is_well,
            local=os.path.abspath(root),
            remote=status.remote or None,
            running=is_running,
            syncing=is_syncing,
            agreed_at=_utc(status.agreed_at),
            transfers=status.transfers,
            waiting=status.waiting,
            errors=[each | {"since": _utc(each["since"])} for each in status.errors],
            error_count=status.error_count,
            excludes=status.excludes,
        )
    else:
        for line in _lines(status, is_running=is_running, is_syncing=is_syncing, is_well=is_well):
            click.echo(printable(line))
    return is_well


def _lines(status: Status, *, is_running: bool, is_syncing: bool, is_well: bool) -> list[str]:
    subject = f"The sync with {status.remote}" if status.remote else "The sync"
    lines = [f"{subject} is {'running' if is_running else 'not running'}{', and all is well' * is_well}."]
    if status.agreed_at is None:
        lines.append("Both sides are not known to have agreed yet.")
    else:
        lines.append(f"Both sides last agreed at {_local(status.agreed_at)}.")
    if status.excludes:
        lines.append(f"Excluded: {shlex.join(status.excludes)}")
    if status.transfers:
        lines.append(f"Waiting: {count_text(status.transfers, 'large transfer')}")
    elif is_syncing and not status.errors:
        lines.append("Waiting: the changes of the current pass")
    for each in status.waiting:
        lines.append(f"Waiting: {each['message']}")
        lines += (f"  To {step['effect']}, run: {step['command']}" for step in each["advice"])
    for each in status.errors:
        since = f" since {_local(each['since'])}" if each["since"] else ""
        lines.append(f"Failing{since}: {each['message']}")
    if more := status.error_count - len(status.errors):
        lines.append(f"Failing: {count_text(more, 'more entry', 'more entries')}, which the sync's output names")
    return lines


def _utc(seconds: float | None) -> str | None:
    return None if seconds is None else utc_time(datetime.fromtimestamp(seconds, UTC))


def _local(seconds: float) -> str:
    return local_time(datetime.fromtimestamp(seconds, UTC))
