"""Measures ``callfs sync --two-way``: beside ``rclone bisync`` with a round trip of 80 ms, and its peak memory."""

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from benchmarks.figures import FULL, MIB, Figure, Scale, compare, interleave
from benchmarks.importing import REPORTING_MEMORY
from benchmarks.populate import TOP, add_files, content_of, populate
from benchmarks.servers import USER, daemon
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.slow_link import slow_link

_RCLONE = Path(os.environ.get("CALLFS_TEST_RCLONE") or Path(sys.prefix, "rclone/bin/rclone"))
_BASELINE = "rclone bisync"
_STATE_DIRECTORY = ".callfs-sync"
_FILES_PER_DIRECTORY = 10
_ROUNDS = 3
_LOG_DELAY_SECONDS = 0.5

_numbers = itertools.count()


class TwoWay:
    """A local directory that ``callfs sync --two-way`` keeps equal to a remote one."""

    def __init__(self, node: Daemon, port: int, directory: Path, remote: str) -> None:
        self.node, self.port, self.remote = node, port, remote
        self.home = directory / f"home{next(_numbers)}"
        self.local = self.home / "files"
        self.local.mkdir(parents=True)

    def sync(self) -> float:
        """Synchronize once, and return the duration in seconds."""
        began = time.perf_counter()
        self._sync()
        return time.perf_counter() - began

    def _sync(self) -> None:
        self.run_callfs("-m", "callfs")

    def adopt(self) -> None:
        """Record the state of two equal sides."""
        self.sync()  # over the same link as later runs, because the state names the server's URL

    def run_callfs(self, *launcher: str) -> str:
        """Synchronize once, with the given arguments for Python. Return the output."""
        login = {"CALLFS_CLIENT_URL": f"http://127.0.0.1:{self.port}", "CALLFS_CLIENT_KEY": self.node.keys[USER]}
        return self._run(login, sys.executable, *launcher, "sync", "--two-way", self.local, f":{self.remote}")

    def _run(self, variables: Mapping[str, str], *command: str | Path) -> str:
        homes = dict.fromkeys(("HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(self.home))
        environment = child_environment({**homes, **variables})
        done = subprocess.run(command, cwd=self.home, env=environment, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"the sync of {self.remote} ended with status {done.returncode}:\n{done.stderr}")
        return done.stdout


class _Bisync(TwoWay):
    """The same with ``rclone bisync`` over WebDAV, which needs ``--resync`` for its first run."""

    _has_state = False

    def _sync(self) -> None:
        self._bisync(self.port)

    def adopt(self) -> None:
        self._bisync(self.node.port)

    def _bisync(self, port: int) -> None:
        # Options from a file, unlike those from arguments, do not become part of the name of rclone's state.
        configuration = self.home / "rclone.conf"
        configuration.write_text(
            f"[dav]\ntype = webdav\nvendor = rclone\nurl = http://127.0.0.1:{port}/dav/\n"
            f"bearer_token = {self.node.keys[USER]}\n"
        )
        options = [] if self._has_state else ["--resync"]
        self._run({}, _RCLONE, "--config", configuration, "bisync", self.local, f"dav:{self.remote}", *options)
        self._has_state = True


_PROGRAMS = (TwoWay, _Bisync)
_Tree = dict[str, bytes | None]
"""The SHA-256 of each file by its relative path, and ``None`` for each directory."""


def require_rclone() -> None:
    """Exit unless a current rclone is installed."""
    if not _RCLONE.exists():
        raise SystemExit(f"two-way needs a current rclone: etc/dev/require-rclone {sys.prefix}")


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare whole commands, with their default options."""
    divisor = 1 if scale == FULL else 10
    with daemon(directory / "node") as (node, _), slow_link(node.port) as port:
        yield from _unchanged(node, port, directory, 2000 // divisor)
        yield from _first_syncs(node, port, directory, 20 // divisor)
        yield from _renames(node, port, directory, 20 // divisor)


def measure_memory(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the command's peak resident memory for a large tree, on loopback."""
    count = 200_000 if scale == FULL else 20_000
    with daemon(directory / "node") as (node, _):
        populate(node, count)
        node.start()
        pair = TwoWay(node, node.port, directory, TOP)
        expected = copy_populated(pair)
        for name in ("first run with equal sides", "unchanged run"):
            began = time.perf_counter()
            kibibytes = int(pair.run_callfs("-c", REPORTING_MEMORY).split()[-1])
            detail = f"in {time.perf_counter() - began:.1f} s"
            _verify(pair, expected)
            yield Figure(f"two-way sync of {count:,} files, peak memory, {name}", kibibytes / 1024, detail, "MiB")


def _unchanged(node: Daemon, port: int, directory: Path, directories: int) -> Iterator[Figure]:
    names = [f"{number}.txt" for number in range(_FILES_PER_DIRECTORY)]
    add_files(node, ((f"{TOP}/{number}", names) for number in range(directories)), content_of)
    node.start()
    pairs = {program: program(node, port, directory, TOP) for program in _PROGRAMS}
    expected = {pair: copy_populated(pair) for pair in pairs.values()}
    for pair in pairs.values():
        pair.adopt()
    results = interleave(_ROUNDS, {program: partial(_logged_sync, pair) for program, pair in pairs.items()})
    for pair, tree in expected.items():
        _verify(pair, tree)
    count = directories * _FILES_PER_DIRECTORY
    name = f"two-way sync of {count:,} unchanged files in {directories:,} directories at 80 ms"
    requests = {program: max(len(each) for _, each in results[program]) for program in _PROGRAMS}
    yield Figure(f"{name}, requests", requests[TwoWay], f"vs. {requests[_Bisync]:,} ({_BASELINE})", "requests")
    ours, theirs = ([count / seconds for seconds, _ in results[program]] for program in _PROGRAMS)
    yield compare(f"{name}, speed", (ours, theirs), "files/s", _BASELINE)


def _first_syncs(node: Daemon, port: int, directory: Path, directories: int) -> Iterator[Figure]:
    count = directories * _FILES_PER_DIRECTORY

    def rates(program: type[TwoWay]) -> dict[str, float]:
        sender, receiver = _new_pairs(program, node, port, directory)
        expected = _make_tree(sender.local, directories, _FILES_PER_DIRECTORY, 1024)
        found = {}
        for direction, pair in (("upload", sender), ("download", receiver)):
            found[direction] = count / pair.sync()
            _verify(pair, expected)
        return found

    results = interleave(_ROUNDS, {program: partial(rates, program) for program in _PROGRAMS})
    for direction in ("upload", "download"):
        ours, theirs = ([each[direction] for each in results[program]] for program in _PROGRAMS)
        yield compare(
            f"first two-way sync of {count} files at 80 ms, {direction}", (ours, theirs), "files/s", _BASELINE
        )


def _renames(node: Daemon, port: int, directory: Path, files: int) -> Iterator[Figure]:
    """
    Count the bytes in all request and response bodies after a directory of files of 1 MiB was renamed.

    Listings and changes are far smaller than one file, so the whole mebibytes are content, whatever their route.
    """

    def body_bytes(program: type[TwoWay]) -> list[int]:
        pairs = _new_pairs(program, node, port, directory)
        local = pairs[0].local
        _make_tree(local, 3, files, MIB)  # rclone stops if more than half of the files disappear
        for pair in pairs:
            pair.sync()
        (local / "0").rename(local / "renamed")
        expected, found = _local_tree(local), []
        for pair in pairs:
            _, requests = _logged_sync(pair)
            found.append(sum(each["bytes_in"] + each["bytes_out"] for each in requests))
            _verify(pair, expected)
        return found

    for side, ours, theirs in zip(("renaming side", "other side"), *map(body_bytes, _PROGRAMS), strict=True):
        name = f"two-way sync of a renamed directory of {files} MiB, content transferred by the {side}"
        yield Figure(name, ours // MIB, f"{ours:,} vs. {theirs:,} bytes in all bodies ({_BASELINE})", "MiB")


def _new_pairs(program: type[TwoWay], node: Daemon, port: int, directory: Path) -> list[TwoWay]:
    """Return two empty local directories for one new remote directory."""
    remote = f"/tree{next(_numbers)}"
    with Client(node.origin, node.keys[USER]) as client:
        client.mkdir(remote)
    return [program(node, port, directory, remote) for _ in range(2)]


def _logged_sync(pair: TwoWay) -> tuple[float, list[dict[str, Any]]]:
    """Return the duration of a sync, and the node's access events for its requests."""

    def events() -> list[dict[str, Any]]:
        time.sleep(_LOG_DELAY_SECONDS)  # a request is logged after its response
        return pair.node.access_events()

    earlier = len(events())
    seconds = pair.sync()
    if not (requests := events()[earlier:]):
        raise SystemExit("the node logged no request of the sync")
    return seconds, requests


def _make_tree(root: Path, directories: int, files_each: int, size: int) -> _Tree:
    for number in range(directories * files_each):
        (root / f"{number // files_each}").mkdir(exist_ok=True)
        (root / f"{number // files_each}/{number}").write_bytes(os.urandom(size))
    return _local_tree(root)


def copy_populated(pair: TwoWay) -> _Tree:
    """Write the local copy of a populated directory, with its modification times, without downloading it."""
    with Client(pair.node.origin, pair.node.keys[USER]) as client:
        for entry in client.list(pair.remote, recursive=True):
            path = pair.local / entry.path.removeprefix(f"{pair.remote}/")
            if entry.is_directory:
                path.mkdir()
            else:
                path.write_bytes(content_of(entry.path))
                os.utime(path, ns=(round(entry.mtime.timestamp() * 10**6) * 1000,) * 2)
    return _local_tree(pair.local)


def _local_tree(root: Path) -> _Tree:
    tree: _Tree = {}
    for parent, directories, files in os.walk(root):
        directories[:] = [name for name in directories if name != _STATE_DIRECTORY]
        prefix = f"{parent}/".removeprefix(f"{root}/")
        tree.update((prefix + name, None) for name in directories)
        tree.update((prefix + name, sha256(Path(parent, name).read_bytes()).digest()) for name in files)
    return tree


def _verify(pair: TwoWay, expected: _Tree) -> None:
    """Exit unless both sides have the expected entries and content."""
    with Client(pair.node.origin, pair.node.keys[USER]) as client:
        entries = client.list(pair.remote, recursive=True, details=True)
        remote = {entry.path.removeprefix(f"{pair.remote}/"): entry.sha256 for entry in entries}
    for side, tree in ((pair.remote, remote), (pair.local, _local_tree(pair.local))):
        if differences := sorted({path for path, _ in tree.items() ^ expected.items()}):
            raise SystemExit(
                f"{side} has {len(differences)} wrong entries after the sync, such as {differences[0]}"
            )
