"""Measures the memory that this process may use."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from callfs.runtime.cgroups import PROC_SELF, cgroups

_LIMIT_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")
_MEM_TOTAL = re.compile(rb"^MemTotal:\s+([1-9]\d*) kB$", re.MULTILINE)


def usable_memory(process: Path = PROC_SELF) -> int:
    """
    Return the lowest limit of this process's cgroups in bytes, but at most three quarters of the machine's memory.

    :param process: see :func:`callfs.runtime.cgroups.cgroups`.
    """
    return min([_machine_bytes(process) * 3 // 4, *_limits(process)])


def memory_limit(process: Path = PROC_SELF) -> int:
    """Return the memory that this process cannot exceed: the machine's, or the lowest limit of its cgroups."""
    return min([_machine_bytes(process), *_limits(process)])


def has_cgroup_limit(process: Path = PROC_SELF) -> bool:
    """Return whether a cgroup that this process can see limits it to less than the machine's memory."""
    return memory_limit(process) < _machine_bytes(process)


def _machine_bytes(process: Path) -> int:
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # Proxmox limits a cgroup that its container cannot see. Only this file, which lxcfs replaces, has that limit.
    with suppress(OSError):
        if total := _MEM_TOTAL.search((process.parent / "meminfo").read_bytes()):
            return min(physical, int(total[1]) * 1024)
    return physical


def _limits(process: Path) -> Iterator[int]:
    for group in cgroups("memory", process):
        for name in _LIMIT_FILES:
            with suppress(OSError, ValueError):  # the file of the other version, or "max"
                yield int((group / name).read_text())
