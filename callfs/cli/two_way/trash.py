"""The local trash, which keeps the files that a sync has replaced or deleted, in a directory for each day."""

from __future__ import annotations

import errno
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count

from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.disk import STATE, Disk

TRASH = f"{STATE}/trash"
_KEPT = timedelta(days=31)
"""The time from the start of a day until its directory is deleted."""


def move_to_trash(disk: Disk, source: str, path: str, now: float) -> None:
    """Keep a displaced entry under its former path, or in a numbered directory if that is taken."""
    day = f"{TRASH}/{datetime.fromtimestamp(now, UTC):%Y-%m-%d}"
    for number in count(1):
        # Later attempts use only the name, because the path may be too long here.
        target = f"{day}/{path}" if number == 1 else f"{day}/{number}/{path.rpartition('/')[2]}"
        try:
            move_with_parents(disk, source, target)
        except (FileExistsError, NotADirectoryError):
            continue
        except OSError as error:
            if number > 1 or error.errno != errno.ENAMETOOLONG:
                raise
        else:
            return


def move_with_parents(disk: Disk, source: str, target: str) -> None:
    """Move an entry to a free name, creating the directories on the way."""
    try:
        disk.move(source, target)
    except FileNotFoundError:
        for directory in [*lineage(parent(target))][-2::-1]:
            with suppress(FileExistsError):
                disk.mkdir(directory)
        disk.move(source, target)


def empty_trash(disk: Disk, now: float) -> None:
    """Delete the days that have expired."""
    if disk.status(TRASH) is None:
        return
    for name in disk.list(TRASH)[1]:
        with suppress(ValueError):
            if (datetime.strptime(name, "%Y-%m-%d").replace(tzinfo=UTC) + _KEPT).timestamp() < now:
                shutil.rmtree(disk.locate(f"{TRASH}/{name}"))
