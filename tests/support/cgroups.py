"""A real memory limit: a new cgroup below this process's own. Supports cgroup v1 and v2."""

import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

from callfs.runtime.cgroups import cgroups
from tests.support.waiting import eventually


class CgroupUnavailable(Exception):
    """This machine does not let the process create a cgroup with a memory limit."""


class NotDelegated(CgroupUnavailable):
    """With cgroup v2, only the root cgroup can both have processes and limit the memory of its children."""


class MemoryCgroup:
    """
    A cgroup with a memory limit.

    :ivar wrapper: the prefix that makes a command run in the cgroup.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.is_v1 = (directory / "memory.limit_in_bytes").exists()
        self.wrapper = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(directory / "cgroup.procs"))

    def limit(self, count: int) -> None:
        """Set the limit, and forbid swapping if the kernel accounts for it."""
        (self.directory / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(count))
        swap = self.directory / ("memory.memsw.limit_in_bytes" if self.is_v1 else "memory.swap.max")
        if swap.exists():
            swap.write_text(str(count if self.is_v1 else 0))

    def kills(self) -> int:
        """Return the number of processes that the kernel has killed for lack of memory."""
        lines = (self.directory / ("memory.oom_control" if self.is_v1 else "memory.events")).read_text()
        return int(dict(line.split() for line in lines.splitlines())["oom_kill"])

    def remove(self) -> None:
        """Remove the cgroup once its processes have exited."""

        def is_removed() -> bool:
            with contextlib.suppress(OSError):
                self.directory.rmdir()
            return not self.directory.exists()

        eventually(is_removed, what="an empty cgroup")


@contextlib.contextmanager
def memory_cgroup(limit_bytes: int) -> Iterator[MemoryCgroup]:
    """
    Create a cgroup for the ``with`` block, which must end the processes that it starts there.

    :raises CgroupUnavailable: with v2, this process's cgroup must already delegate the memory controller.
    """
    own = next(filter(_has_memory_controller, cgroups("memory")), None)
    if own is None:
        raise CgroupUnavailable("this process has no cgroup with a memory controller")
    directory = own / f"callfs-test-{secrets.token_hex(4)}"
    try:
        directory.mkdir()
    except OSError as error:
        raise CgroupUnavailable(str(error)) from error
    group = MemoryCgroup(directory)
    try:
        if not (group.is_v1 or (directory / "memory.max").exists()):
            raise NotDelegated(f"{own} does not delegate the memory controller")
        group.limit(limit_bytes)
        yield group
    finally:
        group.remove()


def _has_memory_controller(group: Path) -> bool:
    """Return whether this process is a direct member of a cgroup that accounts for memory."""
    if not (group / "memory.stat").exists():
        return False
    return str(os.getpid()) in (group / "cgroup.procs").read_text().split()
