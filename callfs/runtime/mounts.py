"""Reads the mount table, and detects disks that should be mounted but are not."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FSTAB = Path("/etc/fstab")
MOUNTED = Path("/proc/self/mountinfo")

_MOUNT_LINE = re.compile(
    rb"^(\d+) [^ ]+ ([^ ]+) ([^ ]+) ([^ ]+) .*? - ([^ ]+) ([^ ]*) (.*)$", re.MULTILINE
)  # see proc(5)
_MOUNT_ID = re.compile(rb"^mnt_id:\s*(\d+)$", re.MULTILINE)
_ESCAPED = re.compile(rb"\\([0-7]{3})")


class Mount(NamedTuple):
    """
    An entry of the mount table.

    :param root: the directory of the file system that appears at ``point``.
    :param kind: the file system type, such as ``ext4``.
    :param options: the options of the file system.
    :param device: its device number, such as ``8:1``.
    :param source: the name of its device or dataset.
    """

    id: int
    root: Path
    point: Path
    kind: str
    options: list[str]
    device: str
    source: Path


def read_mounts(mountinfo: Path = MOUNTED) -> list[Mount]:
    """Return the entries of a ``mountinfo`` file, or none if it is unreadable. Names may have any encoding."""
    return [
        Mount(
            int(number),
            _unescaped(root),
            _unescaped(point),
            os.fsdecode(kind),
            os.fsdecode(options).split(","),
            device.decode(),
            _unescaped(source),
        )
        for number, device, root, point, kind, source, options in _MOUNT_LINE.findall(_read(mountinfo))
    ]


def file_system_type(path: str, mountinfo: Path = MOUNTED) -> str:
    """Return the Linux file system type of a path, such as ``ext4``, or ``unknown`` if it cannot be determined."""
    return mount.kind if (mount := mount_of(path, mountinfo)) else "unknown"


def mount_of(path: str, mountinfo: Path = MOUNTED) -> Mount | None:
    """Return the mount that contains a path, if it can be determined."""
    resolved, mount_id = Path(os.path.realpath(path)), _mount_id(path)
    mounts = [each for each in read_mounts(mountinfo) if resolved.is_relative_to(each.point)]
    # The ID is exact even if one mount hides another. Without it, use the last mount at the longest prefix.
    mounts.sort(key=lambda each: (each.id == mount_id, len(each.point.parts)))
    return mounts[-1] if mounts else None


def is_sandboxed(path: Path | str) -> bool:
    """Return whether this process has a read-only view of a writable file system, as in a unit or a container."""
    directory = str(path if os.path.exists(path) else Path(path).parent)
    with suppress(OSError):
        if os.statvfs(directory).f_flag & os.ST_RDONLY and (mount := mount_of(directory)):
            return "rw" in mount.options
    return False


def _mount_id(path: str) -> int | None:
    if not hasattr(os, "O_PATH"):  # the file commands also run on macOS
        return None
    with suppress(OSError):
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        match = _MOUNT_ID.search(_read(Path(f"/proc/self/fdinfo/{descriptor}")))
        os.close(descriptor)
        return int(match[1]) if match else None
    return None


def missing_mount(paths: Iterable[Path], fstab: Path = FSTAB, mounted: Path = MOUNTED) -> Path | None:
    """
    Return a mount point that contains one of ``paths`` and is listed in ``/etc/fstab`` but is not mounted.

    Return ``None`` if there is no such mount point, or if this cannot be determined.
    """
    mounts = read_mounts(mounted)
    entries = [line.split() for line in _read(fstab).splitlines() if not line.lstrip().startswith(b"#")]
    expected = {_unescaped(fields[1]) for fields in entries if len(fields) > 1 and fields[0] != fields[1]}
    if not any(each.point == Path("/") for each in mounts):
        return None  # /proc is missing, or this is a chroot, whose fstab may belong to another system
    for path in paths:
        resolved = Path(os.path.realpath(path))
        for point in (resolved, *resolved.parents):
            if any(each.point == point and not _is_bound_to_itself(each, mounts) for each in mounts):
                break
            if point in expected:
                return point
    return None


def _is_bound_to_itself(mount: Mount, mounts: Iterable[Mount]) -> bool:
    """Return whether a mount only shows the directory below it, as systemd's ``ReadWritePaths`` does."""
    return any(
        outer.point in mount.point.parents
        # On btrfs, only the options tell a subvolume from a directory.
        and (outer.device, outer.source, outer.options) == (mount.device, mount.source, mount.options)
        and outer.root / mount.point.relative_to(outer.point) == mount.root
        for outer in mounts
    )


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError:
        return b""


def _unescaped(field: bytes) -> Path:
    return Path(os.fsdecode(_ESCAPED.sub(lambda code: bytes([int(code[1], 8) & 0xFF]), field)))
