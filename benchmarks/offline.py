"""
Measures ``callfs backup`` and ``callfs fsck``, including the start of the command. Lower ratios are better.

Both versions run on the same stopped store, which the released version has created. It is in the page cache.
Requires a Git checkout.
"""

import contextlib
import itertools
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from benchmarks.figures import GIB, MIB, Figure, Scale
from benchmarks.populate import populate
from benchmarks.servers import daemon
from benchmarks.subjects import NEW_CONFIGURATION
from callfs.offline.generation import generations
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.transfer import send
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_RUNS = 30
"""The value of ``--verify-every`` in the guides."""
_KEEP = 7
_LARGE_FILES = 256
_REPORTING = """
import atexit, resource, runpy
def field(file, name):
    return int(open(f"/proc/self/{file}").read().partition(name)[2].split()[0])
def report():
    child = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    print(field("status", "VmHWM:") + child, field("io", "rchar:"))
atexit.register(report)
runpy.run_module("callfs", run_name="__main__")
"""


class _Run(NamedTuple):
    seconds: float
    peak_mib: float
    read_mib: float


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure a first backup and a check of inline files, and their memory at two sizes."""
    code, many = extract_release(directory), 10 * scale.directory_entries
    peaks: dict[str, list[float]] = {}
    for count in (many // 10, many):
        with _released_node(directory / str(count), code) as node:
            populate(node, count)
            target = node.folder / "backups"
            for name, arguments, expected in (
                ("fsck", (), "Clean: no problems found."),
                ("backup", (target,), f"Saved and verified the metadata of {count} files"),
            ):
                if count == many:
                    old = _run(node, code, expected, name, *arguments)
                    shutil.rmtree(target, ignore_errors=True)
                new = _run(node, None, expected, name, *arguments)
                peaks.setdefault(name, []).append(new.peak_mib)
                if count == many:
                    yield _compare(f"{name} of {count:,} small files", new.seconds, old.seconds, "s")
                    yield Figure(f"{name} per million small files", new.seconds * 1e6 / count, "inline", "s")
            _fill_series(target)
            full = _run(node, None, "Removed 1 older", "backup", f"--keep={_KEEP}", target)
            peaks.setdefault("backup with rotation", []).append(full.peak_mib)
    yield Figure("backup with rotation per million small files", full.seconds * 1e6 / many, f"keeps {_KEEP}", "s")
    for name, (few, most) in peaks.items():
        yield Figure(f"peak memory of {name}", most / few, f"{most:.0f} vs. {few:.0f} MiB ({many // 10:,} files)")


def measure_blobs(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure a first backup and a check of small files that are not inline."""
    code, count = extract_release(directory), scale.small_files
    with _released_node(directory / "node", code, inline=False) as node:
        _upload(node, "/files", count, 4096)
        for name, expected in (("fsck", "Clean: no problems found."), ("backup", f" and {count} blobs")):
            new, old = (
                _run(node, version, expected, name, *[node.folder / target] * (name == "backup"))
                for version, target in ((None, "new"), (code, "old"))
            )
            yield _compare(f"{name} of {count:,} blobs of 4 KiB", new.seconds, old.seconds, "s")


def measure_unchanged(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure a backup of large files after 1% were added."""
    code, size = extract_release(directory), 4 * scale.large_bytes // _LARGE_FILES
    with _released_node(directory / "node", code) as node:
        _upload(node, "/files", _LARGE_FILES, size)
        options = ("--verify-every", str(_RUNS), node.folder / "new")
        first = _run(node, None, f" and {_LARGE_FILES} blobs", "backup", *options)
        _run(node, code, f" and {_LARGE_FILES} blobs", "backup", node.folder / "old")
        _upload(node, "/added", added := _LARGE_FILES // 100, size)
        old = _run(node, code, f" and {_LARGE_FILES + added} blobs", "backup", node.folder / "old")
        new = _run(node, None, "unchanged blob", "backup", *options)
        _run(node, None, f" and {_LARGE_FILES + added} blobs", "backup", "--verify", node.folder / "new")
    detail = "hard-linked from the same disk, so without the time to write a copy"
    yield Figure("first backup per GiB of large files", first.seconds * GIB / (size * _LARGE_FILES), detail, "s")
    yield _compare("backup after 1% was added: bytes read", new.read_mib, old.read_mib, "MiB")
    yield _compare("backup after 1% was added: time", new.seconds, old.seconds, "s")


def measure_offsite(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure what restic reads and uploads for an unchanged store of photos and documents, with the metadata."""
    repository = directory / "repository"
    variables = {"RESTIC_REPOSITORY": str(repository), "RESTIC_PASSWORD": "benchmark"}
    restic = Restic(Repository(variables), cache=directory / "cache")
    restic.run("init")

    def counters() -> tuple[int, int]:
        read = int(Path("/proc/self/io").read_text().split()[1])  # this includes the children that have ended
        return read, sum(each.stat().st_size for each in repository.rglob("*") if each.is_file())

    groups = {"/photos": (scale.large_bytes // (4 * MIB), 4 * MIB), "/documents": (scale.small_files // 10, 65_536)}
    with daemon(directory / "node", NEW_CONFIGURATION) as (node, _):
        for path, (count, size) in groups.items():
            _upload(node, path, count, size)
        total, backups = sum(count * size for count, size in groups.values()), node.folder / "backups"
        for _night in range(2):
            _run(node, None, "Backed up", "backup", "--verify-every", str(_RUNS), backups)
            before = counters()
            send(restic, generations(backups)[-1])
        for name, old, new in zip(("read", "uploaded"), before, counters(), strict=True):
            detail = f"{(new - old) / MIB:.1f} of {total / MIB:.0f} MiB"
            yield Figure(f"unchanged off-site backup: {name}", 100 * (new - old) / total, detail, "%")


def _compare(name: str, new: float, old: float, unit: str) -> Figure:
    return Figure(name, new / old, f"{new:.1f} vs. {old:.1f} {unit} ({PREVIOUS_RELEASE})")


@contextlib.contextmanager
def _released_node(directory: Path, code: Path, inline: bool = True) -> Iterator[Daemon]:
    with daemon(directory, NEW_CONFIGURATION if inline else {}, {"PYTHONPATH": str(code)}) as (node, _):
        for version, command in itertools.product((code, None), ("backup", "fsck")):
            _run(node, version, "Usage", command, "--help")  # compiles the modules
        yield node


def _upload(node: Daemon, directory: str, count: int, size: int) -> None:
    """Add files through the API, and leave the daemon stopped."""
    if not node.running:
        node.start()

    def upload(numbers: range) -> None:
        with contextlib.closing(node.client()) as client:
            for number in numbers:
                assert client.put(f"{directory}/{number // 100}/{number}", os.urandom(size)).status == 201

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(upload, (range(start, count, 8) for start in range(8))))
    assert node.terminate() == 0


def _fill_series(backups: Path) -> None:
    """Repeat the only backup until the next one displaces the oldest."""
    (first,) = backups.iterdir()
    for number in range(2, _KEEP + 1):
        shutil.copytree(first, f"{first}-{number}", copy_function=os.link)


def _run(node: Daemon, code: Path | None, expected: str, command: str, *arguments: str | Path) -> _Run:
    """Run a command with the released code or with this one, and check its output."""
    environment = child_environment({} if code is None else {"PYTHONPATH": str(code)})
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # an installed package is compiled
    environment["PYTHONPYCACHEPREFIX"] = str(node.folder.parent / "bytecode")
    line = [sys.executable, "-c", _REPORTING, command, "-c", node.config_path, *arguments]
    os.sync()
    started = time.perf_counter()
    done = subprocess.run(line, check=False, capture_output=True, text=True, cwd=node.folder, env=environment)
    seconds = time.perf_counter() - started
    if done.returncode or expected not in done.stdout:
        raise SystemExit(f"callfs {command} did not report {expected!r}:\n{done.stdout}{done.stderr}")
    peak, read = map(int, done.stdout.split()[-2:])
    return _Run(seconds, peak / 1024, read / MIB)
