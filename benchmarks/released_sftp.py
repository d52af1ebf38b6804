"""
Compares the server's CPU time and memory for undisturbed SFTP uploads with those of the last release.

Like :mod:`benchmarks.released`, it alternates short rounds on several pairs of new nodes.
"""

import os
import secrets
import shutil
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.figures import GIB, MIB, Figure, Scale, interleave
from benchmarks.large import make_source
from benchmarks.released import compare_pairs
from benchmarks.sftp_servers import Session, callfs
from benchmarks.subjects import NEW_CONFIGURATION, WITHOUT_SCRUB
from tests.programs.workstation import SSHFS_OPTIONS
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_SETTINGS = {**NEW_CONFIGURATION, **WITHOUT_SCRUB}
_ROUNDS_PER_PAIR = 3
_SMALL_FILES = 60
_SMALLER_BYTES = 16 * MIB


@dataclass(frozen=True)
class _Load:
    """
    An upload of all files in a directory.

    :param factor: converts its CPU seconds to ``unit``.
    :param target: the highest acceptable ratio.
    """

    name: str
    source: Path
    factor: float
    unit: str
    target: float | None
    replaces: bool = False


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure large and small uploads, both of new files and of replacements."""
    versions = {"new": {}, "old": {"PYTHONPATH": str(extract_release(directory))}}
    yield from _measure_cpu(directory, scale, versions)
    for size in (_SMALLER_BYTES, scale.large_bytes // 4):
        source = make_source(directory / f"source-{size}", size)
        new, old = (_peak_mib(directory / name, environment, source) for name, environment in versions.items())
        detail = f"{new:.0f} vs. {old:.0f} MiB ({PREVIOUS_RELEASE})"
        yield Figure(f"peak memory, SFTP replacement of {size // MIB} MiB", new / old, detail)


def measure_sshfs(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Time ``cp -r``, which opens each file exclusively, with the caches of sshfs and with the manual's options."""
    versions = {"new": {}, "old": {"PYTHONPATH": str(extract_release(directory))}}
    source = _create_small_files(directory)
    for label, options in (("default caches", "idmap=user"), ("no caches", SSHFS_OPTIONS)):
        pairs, order = [], list(versions)
        for _ in range(scale.rounds):
            order.reverse()
            with ExitStack() as stack:
                measures = {}
                for name in order:
                    stack.callback(shutil.rmtree, directory / name)
                    server = stack.enter_context(callfs(directory / name, _SETTINGS, versions[name]))[1]
                    mount = stack.enter_context(server.mounted(directory / name / "mount", options))
                    measures[name] = partial(_copy_tree, source, mount)
                    measures[name]()  # warms up the node
                pairs.append(interleave(_ROUNDS_PER_PAIR, measures))
        yield compare_pairs(f"cp -r on sshfs per 1 KiB file, {label}", pairs, "ms")


def _copy_tree(source: Path, mount: Path) -> float:
    started = time.perf_counter()
    subprocess.run(["cp", "-r", source, mount / secrets.token_hex(4)], check=True)
    os.statvfs(mount)  # sshfs does not wait for a file to close, but this reply comes after that
    return 1e3 * (time.perf_counter() - started) / _SMALL_FILES


def _measure_cpu(directory: Path, scale: Scale, versions: dict[str, dict[str, str]]) -> Iterator[Figure]:
    loads = _create_loads(directory, scale.large_bytes // 32)
    pairs: dict[_Load, list[dict[str, list[float]]]] = defaultdict(list)
    order = list(versions)
    for _ in range(scale.rounds):
        order.reverse()  # neither version always goes first
        with ExitStack() as stack:
            sessions = {}
            for name in order:
                stack.callback(shutil.rmtree, directory / name)
                server = stack.enter_context(callfs(directory / name, _SETTINGS, versions[name]))[1]
                sessions[name] = session = stack.enter_context(server.session())
                session.run("mkdir", "/replaced")
                for load in loads:
                    if load.replaces:
                        _upload(load, session)  # creates the files, and warms up the node
            for load in loads:
                measures = {name: partial(_upload, load, session) for name, session in sessions.items()}
                pairs[load].append(interleave(_ROUNDS_PER_PAIR, measures))
    for load in loads:
        figure = compare_pairs(f"CPU per SFTP {load.name}", pairs[load], load.unit)
        if load.target is not None:
            figure = replace(figure, detail=f"{figure.detail}; target: at most {load.target}")
        yield figure


def _create_small_files(directory: Path) -> Path:
    small = directory / "small"
    small.mkdir()
    for number in range(_SMALL_FILES):
        (small / str(number)).write_bytes(os.urandom(1024))
    return small


def _create_loads(directory: Path, size: int) -> list[_Load]:
    large, small = directory / "large", _create_small_files(directory)
    large.mkdir()
    make_source(large / "large", size)
    return [
        _Load("upload of 1 KiB", small, 1e6 / _SMALL_FILES, "us", 1.1),
        _Load("replacement of 1 KiB", small, 1e6 / _SMALL_FILES, "us", None, replaces=True),
        _Load(f"upload of {size // MIB} MiB", large, GIB / size, "s/GiB", 1.05),
        _Load(f"replacement of {size // MIB} MiB", large, GIB / size, "s/GiB", 1.05, replaces=True),
    ]


def _upload(load: _Load, session: Session) -> float:
    """Upload the files with new content, and return the server's CPU time."""
    for path in load.source.iterdir():
        with path.open("r+b") as file:
            file.write(os.urandom(16))
    remote = "/replaced"
    if not load.replaces:
        remote = f"/{secrets.token_hex(4)}"
        session.run("mkdir", remote)
    session.run("lcd", load.source)
    return session.run("put *", remote).cpu_seconds * load.factor


def _peak_mib(directory: Path, environment: dict[str, str], source: Path) -> float:
    """Return the peak memory of a new single-process node while a file is replaced."""
    with callfs(directory, WITHOUT_SCRUB, environment) as (node, server), server.session() as session:
        session.run("put", __file__, "/file")
        node.forget_peak()
        session.run("put", source, "/file")
        peak = node.resident_bytes(peak=True)
    shutil.rmtree(directory)
    return peak / MIB
