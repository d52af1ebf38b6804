"""
The one check that a path is on its disk, and not on the bare mount point. Everything in this module blocks.

There are two witnesses: ``/etc/fstab``, and a record of the file system on which a directory was last found.
The record decides only while the directory is empty or missing, so that content may be moved to another disk.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from callfs.runtime.durable_files import make_directories, replace_durably
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.file_status import exists
from callfs.runtime.mounts import missing_mount, mount_of
from callfs.runtime.portable import WINDOWS, quote, user_directory

_WITH_STABLE_ID = ("ext2", "ext3", "ext4", "btrfs", "zfs")
"""The file systems whose ID does not depend on the device number or on the boot."""
_WITHOUT_DISK = ("tmpfs", "overlay")
_SYSTEM_ROOT = os.environ.get("SYSTEMROOT", "/") if WINDOWS else "/"


class DiskNotMounted(FileNotFoundError):
    """The disk of a path is absent. The message names the remedy."""


def state_directory() -> Path:
    """Return the directory in which the user's commands keep their state."""
    return user_directory(os.environ, "XDG_STATE_HOME", ".local/state")


def require_disk(path: Path | str, records: Path | None = None, *, remember: bool = False) -> None:
    """
    Check that the disk of a file or directory is mounted. The path need not exist.

    :param records: the directory of the records, if not the user's.
    :param remember: whether to record the file system of the path, a directory that is used regularly.
    :raises DiskNotMounted: it is not.
    """
    real = Path(os.path.realpath(path))
    if real.drive.endswith(":") and not os.path.exists(real.anchor):
        raise DiskNotMounted(f"the drive {real.drive} is absent; connect it")
    if mount_point := missing_mount([real]):
        raise DiskNotMounted(f"{mount_point} is in /etc/fstab but is not mounted; mount it")
    for place in (real, *real.parents):
        record = _record_of(place, records)
        recorded = _read(record)
        if recorded and _is_empty(place) and recorded != _identify(place):
            raise DiskNotMounted(
                f"{place} is empty or missing, and not on the same file system as before; mount its disk. If the "
                f"disk was replaced, run 'rm {quote(str(record))}'"
            )
    if remember and os.path.exists(real.parent):
        with suppress(OSError):  # the user may have no home directory, and /etc/fstab still applies
            _remember(real, records)


def forget_disk(path: Path | str, records: Path | None = None) -> None:
    """Delete the record of a directory, so that any file system is accepted for it."""
    with suppress(FileNotFoundError, NotADirectoryError):
        _record_of(Path(os.path.realpath(path)), records).unlink()


def identify_place(path: Path) -> str:
    """
    Return a name for the place that a path leads to, or an empty string if it is unknown. The path need not exist.

    The name is the same in every mount namespace that shows the same directory there, and after a reboot.
    Two disks of one kind get the same name if that kind has no stable ID, like XFS, exFAT and NFS.
    """
    real = Path(os.path.realpath(path))
    existing = _nearest(real)
    if (mount := mount_of(str(existing))) is None:
        return ""
    disk = os.statvfs(existing).f_fsid if mount.kind in _WITH_STABLE_ID else ""
    if mount.kind in _WITHOUT_DISK:
        disk = mount.device  # a sandbox or a container has its own at the same path
    place = f"{mount.kind} {disk} {mount.root / real.relative_to(mount.point)}"
    return hashlib.sha256(os.fsencode(place)).hexdigest()[:16]


def _remember(place: Path, records: Path | None) -> None:
    record, identity = _record_of(place, records), _identify(place)
    if _nearest(place).stat().st_dev == os.stat(_SYSTEM_ROOT).st_dev:  # that disk cannot be absent
        record.unlink(missing_ok=True)
    elif identity != _read(record):
        if records is None:
            make_directories(record.parent)
        replace_durably(record, identity, 0o644)
        copy_owner(record, record.parent)


def _record_of(place: Path, records: Path | None) -> Path:
    return (records or state_directory()) / f".disk-{hashlib.sha256(os.fsencode(place)).hexdigest()[:16]}"


def _read(record: Path) -> bytes:
    with suppress(OSError):
        return record.read_bytes()
    return b""


def _nearest(place: Path) -> Path:
    return next((each for each in (place, *place.parents) if exists(each)), place)


def _identify(place: Path) -> bytes:
    """Return a name for the file system that has, or would get, a directory."""
    existing = _nearest(place)
    if WINDOWS:
        return f"volume {existing.stat().st_dev & 0xFFFFFFFF}\n".encode()  # records have the low 32 bits
    mount = mount_of(str(existing))
    if mount is None:
        return b"unknown\n"
    if mount.kind in _WITH_STABLE_ID:
        return f"{mount.kind} {os.statvfs(existing).f_fsid}\n".encode()
    # The path from the top of the file system is shorter on the disk than on the file system of its mount point.
    return os.fsencode(f"{mount.kind} {mount.root / place.relative_to(mount.point)}\n")


def _is_empty(place: Path) -> bool:
    try:
        with os.scandir(place) as entries:
            return all(entry.name == "lost+found" for entry in entries)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
