"""Measures ``callfs sync --two-way --watch`` in a large tree: the delay of a save, and the cost of idling."""

import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.figures import FULL, Figure, Scale, compare, interleave_pair
from benchmarks.populate import TOP, path_of, populate
from benchmarks.servers import USER, daemon
from benchmarks.two_way import TwoWay, copy_populated
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_FEW_FILES = 100


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a large tree with a small one, and with the first version that had the command."""
    many, idle_seconds = (50_000, 600) if scale == FULL else (5_000, 70)
    with ExitStack() as stack:
        nodes, pairs = {}, {}
        for count in (many, _FEW_FILES):
            node = nodes[count] = stack.enter_context(daemon(directory / f"node{count}"))[0]
            populate(node, count)
            node.start()
            pairs[count] = [_watch(node, directory, stack) for _ in range(2)]

        released = extract_release(directory)
        processes = [pairs[many][0][1], _watch(nodes[many], directory, stack, PYTHONPATH=str(released))[1]]
        time.sleep(10)
        before = list(map(_cpu_seconds, processes))
        time.sleep(idle_seconds)
        ours, theirs = (
            100 * (_cpu_seconds(each) - start) / idle_seconds for each, start in zip(processes, before, strict=True)
        )
        detail = f"{ours:.2f} vs. {theirs:.2f}% of a core ({PREVIOUS_RELEASE}) over {idle_seconds} s"
        yield Figure(f"CPU time of an idle sync, {many:,} files", ours / theirs, detail)
        processes[1].terminate()

        saves = (partial(_save, count, *(local for local, _ in pairs[count])) for count in (many, _FEW_FILES))
        delays = interleave_pair(scale.load_rounds, *saves)
        yield compare(f"time until a save arrives, {many:,} files", delays, "s", f"{_FEW_FILES} files")


def _watch(node: Daemon, directory: Path, stack: ExitStack, **variables: str) -> tuple[Path, subprocess.Popen[str]]:
    """Start a laptop that has a copy of the node's files, and wait for its first pass."""
    laptop = TwoWay(node, node.port, directory, TOP)
    copy_populated(laptop)
    if not variables:
        laptop.adopt()  # otherwise the slow first scan would put off the next
    variables |= dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(laptop.home))
    variables |= {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys[USER]}
    command = [sys.executable, "-m", "callfs", "sync", "--two-way", str(laptop.local), f":{TOP}", "--watch"]
    process = stack.enter_context(
        subprocess.Popen(
            command, cwd=laptop.home, env=child_environment(variables), stdout=subprocess.PIPE, text=True
        )
    )
    stack.callback(process.terminate)
    if process.stdout is None or "0 files uploaded" not in process.stdout.readline():
        raise SystemExit(f"the first sync of {laptop.local} has failed")
    time.sleep(5)  # it rests for as long as the pass has taken
    return laptop.local, process


def _save(count: int, sender: Path, receiver: Path) -> float:
    """Save a file by rename, as editors do. Return the seconds until the other laptop has it."""
    # A few files only, because more would be a mass change in the small tree.
    name, content = path_of(random.randrange(8) * count // 8).removeprefix(f"{TOP}/"), os.urandom(20_000)
    time.sleep(1 + random.random())
    began = time.perf_counter()
    (temporary := sender / f"{name}.new").write_bytes(content)
    temporary.replace(sender / name)
    while (receiver / name).read_bytes() != content:
        if time.perf_counter() - began > 120:
            raise SystemExit(f"{name} has not arrived")
        time.sleep(0.005)
    return time.perf_counter() - began


def _cpu_seconds(process: subprocess.Popen[str]) -> float:
    if process.poll() is not None:
        raise SystemExit(f"a sync has ended with status {process.returncode}")
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
