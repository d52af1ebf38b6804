"""
Measures ``callfs put``, ``get`` and ``sync`` of many small files against rclone, on the same node.

The commands use one core while they transfer small files, because of the GIL.
"""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.figures import FULL, Figure, Scale
from benchmarks.servers import USER, daemon
from benchmarks.subjects import CALLFS, NEW_CONFIGURATION, side_by_side
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.s3_api import s3_endpoint, s3_settings

_FILES_PER_DIRECTORY = 100
_FILE_BYTES = 1024
_WEBDAV, _S3 = "rclone over WebDAV", "rclone over S3"
_REMOTES = {CALLFS: "", _WEBDAV: "dav", _S3: "s3"}
_WEBDAV_SHARE = 50
"""rclone sends at most 100 WebDAV requests per second, so it transfers only one in this many files."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure whole commands with their default settings. Each client transfers its own copy of a tree."""
    if shutil.which("rclone") is None:
        raise SystemExit("the benchmark needs rclone, which is not installed: apt-get install -y rclone")
    count, rounds = (20_000, 3) if scale == FULL else (2_000, 1)
    counts = {CALLFS: count, _WEBDAV: count // _WEBDAV_SHARE, _S3: count}
    trees = {size: _make_tree(directory / f"source-{size}", size) for size in set(counts.values())}
    with daemon(directory / "daemon", s3_settings(NEW_CONFIGURATION)) as (node, _):
        environment = _environment(node, directory)
        with Client(node.origin, node.keys[USER]) as admin:
            admin.mkdir("/bucket")

        def run(client: str, command: str, source: object, target: object, files: int) -> float:
            ours = (sys.executable, "-m", "callfs", command)
            program = ours if client == CALLFS else ("rclone", "sync" if command == "sync" else "copy")
            started = time.perf_counter()
            subprocess.run(
                [*program, str(source), str(target)], env=environment, check=True, stdout=subprocess.DEVNULL
            )
            return files / (time.perf_counter() - started)

        def upload(command: str, client: str, number: int) -> float:
            target = f"{_REMOTES[client]}:/bucket/{command}{number}-{_REMOTES[client]}"
            return run(client, command, trees[counts[client]], target, counts[client])

        def download(client: str, number: int) -> float:
            name = f"put{number}-{_REMOTES[client]}"
            return run(client, "get", f"{_REMOTES[client]}:/bucket/{name}", directory / name, counts[client])

        def sync_again(client: str, number: int) -> float:
            if client == _WEBDAV:  # only listings are needed, so it can compare the whole tree that CallFS uploaded
                return run(client, "sync", trees[count], f"dav:/bucket/sync{number}-", count)
            return upload("sync", client, number)

        rows: dict[str, Callable[[str, int], float]] = {
            "callfs put": partial(upload, "put"),
            "callfs get": download,
            "first callfs sync": partial(upload, "sync"),
            "callfs sync without changes": sync_again,
        }
        for name, rate in rows.items():
            measures = {client: map(partial(rate, client), range(rounds)).__next__ for client in _REMOTES}
            yield from side_by_side(f"{name}, {count:,} small files", "files/s", rounds, measures)


def _make_tree(root: Path, count: int) -> Path:
    for number in range(count):
        directory = root / f"directory-{number // _FILES_PER_DIRECTORY}"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"file-{number}.txt").write_bytes(os.urandom(_FILE_BYTES))
    return root


def _environment(node: Daemon, home: Path) -> Mapping[str, str]:
    """Return an environment that configures both clients for the node, as the manual describes."""
    key = node.keys[USER]
    obscured = subprocess.run(["rclone", "obscure", key], check=True, capture_output=True, text=True).stdout
    (home / "rclone.conf").write_text(
        f"[dav]\ntype = webdav\nurl = {node.origin}/dav/\nvendor = owncloud\nuser = {USER}\npass = {obscured}\n"
        f"[s3]\ntype = s3\nprovider = Other\nendpoint = {s3_endpoint(node)}\n"
        f"access_key_id = {USER}\nsecret_access_key = {key}\n"
    )
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "RCLONE_CONFIG": str(home / "rclone.conf"),
        "AWS_EC2_METADATA_DISABLED": "true",
        "CALLFS_CLIENT_URL": node.origin,
        "CALLFS_CLIENT_KEY": key,
    }
