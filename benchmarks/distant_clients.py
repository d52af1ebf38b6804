"""Measures the command line, fsspec and the Python client over a link with a round trip of 80 ms."""

import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.figures import FULL, MIB, Figure, Scale, compare, interleave, interleave_pair
from benchmarks.large import make_source
from benchmarks.released import versions
from benchmarks.servers import USER, daemon
from benchmarks.subjects import CALLFS
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.s3_api import s3_address, s3_settings
from tests.support.slow_link import slow_link

_DIRECTORIES = 200
_S3FS = "s3fs"
_FSSPEC = """
import json, sys, time, fsspec
protocol, options, source, target, count = json.loads(sys.argv[1])
fs, seconds = fsspec.filesystem(protocol, **options), {}
fs.exists(target)
def timed(name, function, *arguments, **keywords):
    began = time.perf_counter()
    result = function(*arguments, **keywords)
    seconds[name] = time.perf_counter() - began
    fs.invalidate_cache()
    return result
timed("put", fs.put, source, target, recursive=True)
names = timed("find", fs.find, target)
assert sum(map(len, timed("cat", fs.cat, names).values())) == 1024 * count
print(json.dumps(seconds))
"""

_numbers = itertools.count()


def measure_trees(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare whole commands, with their default options, with those of the last release."""
    source = _make_tree(directory / "source", _DIRECTORIES, 1)
    with daemon(directory / "node") as (node, _), slow_link(node.port) as port:

        def commands(version: Mapping[str, str]) -> dict[str, float]:
            target = f"/tree{next(_numbers)}"
            run = partial(_run, directory, _login(node, port, directory) | dict(version))
            seconds = {"put -r": run("put", "-r", str(source), target)}
            with Client(node.origin, node.keys[USER]) as client:
                if len(list(client.list(target, recursive=True))) != 2 * _DIRECTORIES:
                    raise SystemExit("the upload is incomplete")
            seconds["get -r"] = run("get", "-r", target, target[1:])
            seconds["rm"] = run("rm", "-r", f"{target}/*")
            return seconds

        measures = {name: partial(commands, version) for name, version in versions(directory).items()}
        results = interleave(3 if scale == FULL else 1, measures)
    for name in results[CALLFS][0]:
        ours, theirs = ([_DIRECTORIES / each[name] for each in results[who]] for who in (CALLFS, PREVIOUS_RELEASE))
        title = f"callfs {name} of {_DIRECTORIES} directories with one file each, at 80 ms"
        yield compare(title, (ours, theirs), "directories/s", PREVIOUS_RELEASE)


def measure_fsspec(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the fsspec file system of both versions with s3fs on the same node's S3 port."""
    s3fs_python = Path(sys.prefix, "s3fs/bin/python")
    if not s3fs_python.exists():
        raise SystemExit(f"the benchmark needs s3fs: etc/dev/require-s3fs {sys.prefix}")
    directories, rounds = (20, 3) if scale == FULL else (10, 1)
    source, count = _make_tree(directory / "source", directories, 10), 10 * directories
    with (
        daemon(directory / "node", s3_settings()) as (node, _),
        slow_link(node.port) as port,
        slow_link(s3_address(node)[1]) as s3_port,
    ):
        with Client(node.origin, node.keys[USER]) as client:
            client.mkdir("/bucket")

        def run(
            python: object, protocol: str, options: object, top: str, version: Mapping[str, str]
        ) -> dict[str, float]:
            order = json.dumps([protocol, options, str(source), f"{top}/{next(_numbers)}", count])
            environment = child_environment(_login(node, port, directory) | dict(version))
            output = subprocess.check_output([str(python), "-c", _FSSPEC, order], cwd=directory, env=environment)
            return {name: count / seconds for name, seconds in json.loads(output).items()}

        measures = {
            name: partial(run, sys.executable, "callfs", {}, "default/bucket", version)
            for name, version in versions(directory).items()
        }
        options = {"key": USER, "secret": node.keys[USER], "endpoint_url": f"http://127.0.0.1:{s3_port}"}
        measures[_S3FS] = partial(run, s3fs_python, "s3", options, "bucket", {"AWS_EC2_METADATA_DISABLED": "true"})
        results = interleave(rounds, measures)
    for name, version in itertools.product(results[CALLFS][0], (CALLFS, PREVIOUS_RELEASE)):
        ours, theirs = ([each[name] for each in results[who]] for who in (version, _S3FS))
        yield compare(f"fsspec {name} of {count} files at 80 ms, {version}", (ours, theirs), "files/s", _S3FS)


def measure_chunks(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare ``callfs put`` of a large file with the last release's, which sends it in one request."""
    size = 512 * MIB if scale == FULL else 256 * MIB
    source = make_source(directory / "source", size)
    with daemon(directory / "node") as (node, _), slow_link(node.port) as port:

        def rate(version: Mapping[str, str]) -> float:
            environment = _login(node, port, directory) | dict(version)
            return size / MIB / _run(directory, environment, "put", str(source), "/large")

        rates = interleave_pair(3, *(partial(rate, version) for version in versions(directory).values()))
    yield compare(f"callfs put of {size // MIB} MiB in chunks, at 80 ms", rates, "MiB/s", PREVIOUS_RELEASE)


def _make_tree(root: Path, directories: int, files_each: int) -> Path:
    for number in range(directories * files_each):
        (root / f"{number // files_each}").mkdir(parents=True, exist_ok=True)
        (root / f"{number // files_each}/{number}").write_bytes(os.urandom(1024))
    return root


def _login(node: Daemon, port: int, directory: Path) -> dict[str, str]:
    return {
        "CALLFS_CLIENT_URL": f"http://127.0.0.1:{port}",
        "CALLFS_CLIENT_KEY": node.keys[USER],
        "XDG_CACHE_HOME": str(directory / "cache"),
    }


def _run(directory: Path, environment: dict[str, str], *arguments: str) -> float:
    """Run a command, and return its duration in seconds."""
    command, began = [sys.executable, "-m", "callfs", *arguments], time.perf_counter()
    subprocess.run(command, cwd=directory, env=child_environment(environment), check=True)
    return time.perf_counter() - began
