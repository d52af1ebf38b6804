"""Counts the CPU cores that this process may use, based on its affinity mask and its cgroup limits."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

from callfs.runtime.mounts import read_mounts

_PROC_SELF = Path("/proc/self")


def usable_cores(process: Path = _PROC_SELF) -> int:
    """
    Return the number of whole cores available to this process, at least 1.

    :param process: the process's directory in ``/proc``, which lists its cgroups and their mount points.
    """
    limits = [_cpu_limit(group) for group in _cgroups(process)]
    return max(1, int(min([len(os.sched_getaffinity(0)), *limits])))


def _cgroups(process: Path) -> Iterator[Path]:
    """Yield the directories of the cgroups that limit a process's CPU time: its own and their ancestors."""
    try:
        groups = [os.fsdecode(line) for line in (process / "cgroup").read_bytes().split(b"\n") if line]
    except OSError:
        return
    paths = {}
    for line in groups:
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for _, root, mount_point, kind, options, *_ in read_mounts(process / "mountinfo"):
        if kind in paths and (kind == "cgroup2" or "cpu" in options):
            # In a container, the path may be the host's, with only the innermost cgroup mounted.
            inside = paths[kind].relative_to(root) if paths[kind].is_relative_to(root) else PurePosixPath()
            yield from (
                Path(mount_point, directory)
                for directory in (inside, *inside.parents)
                if ".." not in directory.parts
            )


def _cpu_limit(group: Path) -> float:
    """Return a cgroup's CPU limit in cores. Supports cgroup v1 and v2."""
    for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
        with suppress(OSError, ValueError):
            quota, period = " ".join((group / name).read_text() for name in names).split()
            return math.inf if quota in ("max", "-1") else int(quota) / int(period)
    return math.inf
