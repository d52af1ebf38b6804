"""Counts the CPU cores that this process may use, based on its affinity mask and its cgroup limits."""

import math
import os
from contextlib import suppress
from pathlib import Path

from callfs.runtime.cgroups import PROC_SELF, cgroups


def usable_cores(process: Path = PROC_SELF) -> int:
    """
    Return the number of whole cores available to this process, at least 1.

    :param process: the process's directory in ``/proc``, which lists its cgroups and their mount points.
    """
    limits = [_cpu_limit(group) for group in cgroups("cpu", process)]
    return max(1, int(min([len(os.sched_getaffinity(0)), _listed_cores(process), *limits])))


def _listed_cores(process: Path) -> float:
    """Return the cores in ``/proc/cpuinfo``. With lxcfs, it can reflect the quota of an invisible cgroup."""
    with suppress(OSError):
        lines = (process.parent / "cpuinfo").read_bytes().splitlines()
        return sum(line.startswith(b"processor") for line in lines) or math.inf
    return math.inf


def _cpu_limit(group: Path) -> float:
    """Return a cgroup's CPU limit in cores. Supports cgroup v1 and v2."""
    for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
        with suppress(OSError, ValueError):
            quota, period = " ".join((group / name).read_text() for name in names).split()
            return math.inf if quota in ("max", "-1") else int(quota) / int(period)
    return math.inf
