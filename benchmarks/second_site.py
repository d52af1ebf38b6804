"""Measures ``callfs sync --watch`` between two servers: the delay of a change, the memory, and a large rename."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from statistics import median

from benchmarks.figures import MIB, Figure, Scale, compare, interleave
from benchmarks.populate import OWNER, TOP, directory_of, populate
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.following import log_in
from tests.support.forking import die_with_parent
from tests.support.waiting import eventually

WRITES_PER_SECOND = 100
_ROUND_SECONDS = 10
_SMALL_TREE_FILES = 1000
_BUSY_DIRECTORIES = 100
_SETTINGS = {"backend": {"inline_max_size": "auto"}, "server": {"workers": 2}}


class _Pair:
    """Two servers and a sync between them, which has copied a tree to a directory with firm retention."""

    def __init__(self, stack: ExitStack, directory: Path, files: int, busy: Sequence[str]) -> None:
        directory.mkdir()
        self._files, self._busy, self._writes = files, busy, 0
        main, offsite = (
            stack.enter_context(daemon(directory / name, _SETTINGS))[0] for name in ("main", "offsite")
        )
        populate(main, files)
        main.start()
        self._source = stack.enter_context(Client(main.origin, main.keys[OWNER]))
        for path in busy:
            self._source.mkdir(path)
        self._target = stack.enter_context(Client(offsite.origin, offsite.keys["carol"]))
        writer = self._target.add_user("mirror", restricted=True, quota={"bytes": 1 << 40}).key
        self._target.create_share(TOP, {"user:mirror": "write"})
        self._target.change(TOP, owner="mirror")
        self._target.set_policy(TOP, history={"keep": 86_400, "firm": True})
        environment = os.environ | {f"XDG_{name}_HOME": str(directory) for name in ("CONFIG", "CACHE")}
        with Client(main.origin, main.keys["carol"]) as admin:
            reader = admin.create_key(path=TOP, level="read").key
        log_in(environment, main=(main.origin, reader), offsite=(offsite.origin, writer))
        command = [sys.executable, "-m", "callfs", "sync", f"main:{TOP}", f"offsite:{TOP}", "--delete", "--watch"]
        started = time.perf_counter()
        self._process = subprocess.Popen(command, env=environment, preexec_fn=die_with_parent)
        stack.callback(self._process.kill)
        while (state := self._target.sync_state(TOP)) is None or state.lag_seconds is None:
            assert self._process.poll() is None
            time.sleep(0.5)
        self.first_copy_seconds = time.perf_counter() - started

    def delay_p99(self) -> float:
        """Write small files. Return the time from sending one until the target has it."""
        count, sent = WRITES_PER_SECOND * _ROUND_SECONDS, dict[str, float]()
        watch = self._target.watch(TOP)
        with ThreadPoolExecutor(9) as threads:
            arrivals = threads.submit(lambda: {each.path: time.perf_counter() for each in islice(watch, count)})
            start, writes = time.perf_counter(), []
            for number in range(count):
                time.sleep(max(0.0, start + number / WRITES_PER_SECOND - time.perf_counter()))
                self._writes += 1
                path = f"{self._busy[self._writes % len(self._busy)]}/new-{self._writes}.txt"
                sent[path] = time.perf_counter()
                writes.append(threads.submit(self._source.write, path, os.urandom(1024)))
            for write in writes:
                write.result()
            arrived = arrivals.result()
        return sorted(arrived[path] - at for path, at in sent.items())[count * 99 // 100]

    def memory(self, field: str) -> float:
        """Return a figure of the sync's resident memory in MiB."""
        lines = Path(f"/proc/{self._process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) * 1024 / MIB

    def rename(self) -> Figure:
        """Rename the directory that holds all files, and count the bytes of content that the target stores."""
        old, new = directory_of(0).rsplit("/", 2)[0], f"{TOP}/Renamed"
        total, cursor = self._target.usage(TOP).bytes, self._target.changes(TOP).cursor
        started = time.perf_counter()
        self._source.move(old, new)
        self._target.changes(TOP, cursor, wait_seconds=60)
        seconds = time.perf_counter() - started
        # The sync has finished with the rename once it has copied a later change.
        for name in ("after", "end"):
            self._source.write(f"{TOP}/{name}", b"")
            eventually(
                lambda name=name: name in (each.name for each in self._target.list(TOP)), within_seconds=3600
            )
        changes = []
        while (page := self._target.changes(TOP, cursor)).changes:
            changes, cursor = [*changes, *page.changes], page.cursor
        stored = sum(each.size or 0 for each in changes if each.kind in ("created", "modified"))
        detail = f"{stored} of {total:,} bytes; the target had the new name after {seconds * 1e3:.0f} ms"
        return Figure(
            f"share of the content that a rename of {self._files:,} files transfers", stored / total, detail
        )


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a sync of a large tree with that of a small one."""
    with ExitStack() as stack:
        sizes = (scale.directory_entries, _SMALL_TREE_FILES)
        # Both trees get the same writes, in directories from all over the large one.
        busy = [directory_of(number * 7919 % sizes[0]) for number in range(_BUSY_DIRECTORIES)]
        large, small = (_Pair(stack, directory / str(files), files, busy) for files in sizes)
        yield Figure("first copy", sizes[0] / large.first_copy_seconds, f"{sizes[0]:,} small files", "files/s")
        delays = interleave(scale.rounds, {"large": large.delay_p99, "small": small.delay_p99})
        name, baseline = f"delay at {WRITES_PER_SECOND} writes/s, 99th percentile", f"{sizes[1]:,} files"
        detail = f"{sizes[0]:,} files; worst round {max(delays['large']):.2f} s"
        yield Figure(name, median(delays["large"]), detail, "s")
        yield compare(f"{name}, {sizes[0]:,} files", (delays["large"], delays["small"]), "s", baseline)
        for label, field in (("memory", "VmRSS"), ("peak memory, with the first copy", "VmHWM")):
            yield compare(
                f"{label}, {sizes[0]:,} files", ([large.memory(field)], [small.memory(field)]), "MiB", baseline
            )
        yield large.rename()
