"""Finds the cgroups that limit a process. Supports cgroup v1 and v2."""

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from callfs.runtime.mounts import read_mounts

PROC_SELF = Path("/proc/self")


def cgroups(controller: str, process: Path = PROC_SELF) -> Iterator[Path]:
    """
    Yield the directories of a process's cgroups for a controller, such as ``cpu``: its own, then their ancestors.

    :param process: the process's directory in ``/proc``, which lists its cgroups and their mount points.
    """
    try:
        groups = [os.fsdecode(line) for line in (process / "cgroup").read_bytes().split(b"\n") if line]
    except OSError:
        return
    paths = {}
    for line in groups:
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for _, root, mount_point, kind, options, *_ in read_mounts(process / "mountinfo"):
        if kind in paths and (kind == "cgroup2" or controller in options):
            # In a container, the path may be the host's, with only the innermost cgroup mounted.
            inside = paths[kind].relative_to(root) if paths[kind].is_relative_to(root) else PurePosixPath()
            yield from (
                Path(mount_point, directory)
                for directory in (inside, *inside.parents)
                if ".." not in directory.parts
            )
