"""Inspects other processes through ``/proc``. A process, thread or descriptor can disappear at any time."""

import os
from collections import Counter
from contextlib import suppress
from pathlib import Path


def children(pid):
    """Return the IDs of a process's children."""
    found = []
    with suppress(FileNotFoundError, ProcessLookupError):
        for task in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                found += map(int, (task / "children").read_text().split())
    return found


def main_children(pid):
    """Return the children of a process's main thread. A node's other threads run probes that come and go."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))
    return []


def process_tree(pid):
    """Return the IDs of a process and all its descendants."""
    return [pid, *(each for child in children(pid) for each in process_tree(child))]


def open_files(*pids):
    """Count the processes' descriptors by target, which is a path or a name such as ``socket:[1234]``."""
    found = Counter()
    for pid in pids:
        with suppress(OSError):
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):
                    found[os.readlink(descriptor)] += 1
    return found


def cpu_seconds(*pids):
    """Return the CPU time of the processes, including that of the children for which they have waited."""
    ticks = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def memory_bytes(*pids):
    """Return the total proportional set size of processes, which counts a shared page once."""
    total = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
            total += sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("Pss:"))
    return total


def socket_queue_bytes(*pids):
    """Return the data that the kernel holds for the processes' IPv4 TCP sockets. Cgroup v2 counts it as memory."""
    own = open_files(*pids)
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(int(queue, 16) for row in rows if f"socket:[{row[9]}]" in own for queue in row[4].split(":"))
