"""Detects disks that should be mounted but are not."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

FSTAB = Path("/etc/fstab")
MOUNTED = Path("/proc/self/mountinfo")

_MOUNT_POINT_FIELD = 4  # index in a mountinfo line; see proc(5)
_ESCAPED = re.compile(rb"\\([0-7]{3})")


def missing_mount(paths: Iterable[Path], fstab: Path = FSTAB, mounted: Path = MOUNTED) -> Path | None:
    """
    Return a mount point that contains one of ``paths`` and is listed in ``/etc/fstab`` but is not mounted.

    Return ``None`` if there is no such mount point, or if this cannot be determined.
    """
    actual = {fields[_MOUNT_POINT_FIELD] for fields in _lines(mounted) if len(fields) > _MOUNT_POINT_FIELD}
    expected = {fields[1] for fields in _lines(fstab) if len(fields) > 1 and fields[1].is_absolute()}
    if Path("/") not in actual:
        return None  # /proc is missing, or this is a chroot, whose fstab may belong to another system
    for path in paths:
        resolved = Path(os.path.realpath(path))
        for point in (resolved, *resolved.parents):
            if point in actual:
                break
            if point in expected:
                return point
    return None


def _lines(file: Path) -> list[list[Path]]:
    try:
        lines = file.read_bytes().splitlines()
    except OSError:
        return []
    return [[_unescaped(field) for field in line.split()] for line in lines if not line.lstrip().startswith(b"#")]


def _unescaped(field: bytes) -> Path:
    return Path(os.fsdecode(_ESCAPED.sub(lambda code: bytes([int(code[1], 8) & 0xFF]), field)))
