"""
Decides which unchanged blobs a backup reads again: ``callfs backup --verify-every``.

Each blob has a fixed position on a ring, which is a hash of its name. A backup verifies the next 1/N of the ring,
and then stores where it stopped. N completed backups therefore verify every blob, whenever they run. No clock is
involved, an interrupted run repeats its part, and the position outlives the backups that advanced it.

A blob may go unread only if the new backup shares its file with the previous one through a hard link. Everything is
read if the position is unknown, or if damage was found since the previous backup was complete.

The position is in the file ``verify-<node>.position``, beside the backups.
"""

import os
import zlib
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from callfs.offline.generation import DAMAGE_MARK, MANIFEST, UNFINISHED, history
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.file_status import lexists

_RING = 1 << 32


class VerificationSchedule:
    """
    The share of one backup. Create it while the directory is locked. Its methods block.

    :param directory: the directory that contains all backups.
    :param instance_id: the node, or :data:`callfs.offline.generation.CLUSTER`.
    :param runs: the number of backups that together verify all blobs.
    """

    def __init__(self, directory: Path, instance_id: str, runs: int) -> None:
        self._file = directory / f"verify-{quote(instance_id, safe='').replace('%2A', '@cluster')}.position"
        self._unfinished = directory / UNFINISHED
        self._length = -(-_RING // runs)
        self._has_found_damage = False
        self._can_advance = True
        backups = history(directory, instance_id)
        self._previous = next(reversed(backups), None)
        position = self._read_position()
        self._start = position or 0
        self._is_partial = (
            runs > 1
            and position is not None
            and self._previous is not None
            and backups[self._previous].sequence > 0  # the blobs of an unnumbered backup were never verified
            and not self._is_marked()
            and _can_link(self._previous / MANIFEST, self._unfinished / "link")
        )

    def is_due(self, name: str) -> bool:
        """Return whether a blob must be read even if the previous backup has it."""
        return not self._is_partial or (zlib.crc32(name.encode()) - self._start) % _RING < self._length

    def note_damage(self) -> None:
        """Record that the previous backup has a damaged blob, in case this run is interrupted."""
        if not self._has_found_damage and self._previous is not None:
            self._has_found_damage = True
            try:
                mark_damaged(self._previous)
            except OSError:
                self._can_advance = False

    def finish(self) -> None:
        """Store the position for the next backup. Call this once the share is verified, and before publishing."""
        if self._is_partial and (self._has_found_damage or self._is_marked()):
            # This backup may have inherited more damage, or the damage that "--verify" has found meanwhile.
            mark_damaged(self._unfinished)
        if self._length < _RING and self._can_advance:
            # No sync is needed: if the position is lost or old, more is read.
            temporary = self._unfinished / self._file.name
            with open(temporary, "x") as file:
                file.write(f"{(self._start + self._length) % _RING} {os.fstat(file.fileno()).st_ino}\n")
            copy_owner(temporary, self._file.parent)
            temporary.rename(self._file)

    def _read_position(self) -> int | None:
        with suppress(OSError, ValueError):
            position, inode = map(int, self._file.read_text().split())
            # In a copy of the directory, no blob has ever been verified.
            if inode == self._file.stat().st_ino:
                return position
        return None

    def _is_marked(self) -> bool:
        return self._previous is not None and lexists(self._previous / DAMAGE_MARK)


def mark_damaged(generation: Path) -> None:
    """
    Make the backup that follows this one read all content.

    :raises OSError: the mark cannot be written.
    """
    with suppress(FileExistsError):
        (generation / DAMAGE_MARK).touch(exist_ok=False)
    sync_directory(os.path.realpath(generation))


def _can_link(source: Path, target: Path) -> bool:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        return False
    target.unlink()
    return True
