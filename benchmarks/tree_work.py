"""
Compares work on whole trees with the last release, where each entry has to wait for a bucket or a disk.

Requires a Git checkout. The bucket is MinIO behind a delaying proxy, and the slow disk needs root.
"""

import io
import os
import time
import zipfile
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.figures import FULL, Figure, Scale
from benchmarks.released import versions
from benchmarks.servers import USER, daemon
from benchmarks.stateless_cluster import require_minio
from benchmarks.subjects import CALLFS
from callfs.client import Client
from tests.support.counting_proxies import BucketProxy
from tests.support.daemon import ADMINS, Daemon
from tests.support.minio import MinioServer
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.slow_disk import slow_disk

_BUCKET_DELAY_SECONDS = 0.04
_FILE_BYTES = 20_000
_FILES_PER_DIRECTORY = 100
_TIMEOUT_SECONDS = 600
_ROLLBACKS = (("rollback", False, None), ("rollback of renames", True, None), ("one user's rollback", False, USER))

Seconds = dict[str, float]
"""The duration of each workload."""


def measure_bucket(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Copy and archive a tree whose content is in a distant bucket."""
    require_minio()
    count = 300 if scale is FULL else 100
    with closing(MinioServer(directory).start()) as minio:
        results = {
            name: _in_bucket(directory / name, environment, minio, f"bucket-{number}", count)
            for number, (name, environment) in enumerate(versions(directory).items())
        }
    yield from _figures(results, f"{count} files, bucket at 40 ms")


def measure_rollbacks(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Roll back a tree whose files a user has overwritten, deleted or renamed, on this machine's disk."""
    count, results = 5000 if scale is FULL else 500, {}
    for name, environment in versions(directory).items():
        with daemon(directory / name, None, environment) as (node, _):
            results[name] = _roll_back(node, count, lambda _: None)
    yield from _figures(results, f"{count:,} files")


def measure_slow_rollbacks(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Like :func:`measure_rollbacks`, on a hard disk."""
    count, results = 5000 if scale is FULL else 150, {}
    with slow_disk(directory) as disk:

        def set_slow(is_slow: bool) -> None:
            disk.slow_down() if is_slow else disk.slow_down(0, 0)

        for number, (name, environment) in enumerate(versions(directory).items()):
            settings = disk.settings()
            settings["backend"]["localfs_root_path"] += str(number)
            settings["metadata_store"]["sqlite_path"] += str(number)
            (directory / name).mkdir()
            # The other wrapper starts in the checkout, whose package would hide that of the release.
            with closing(
                Daemon(
                    directory / name, settings, fresh=True, environment=environment, wrapper=disk.forking_wrapper
                )
            ) as node:
                node.start()
                results[name] = _roll_back(node, count, set_slow)
    yield from _figures(results, f"{count:,} files, hard disk")


def _figures(results: Mapping[str, Seconds], conditions: str) -> Iterator[Figure]:
    for workload, ours in results[CALLFS].items():
        theirs = results[PREVIOUS_RELEASE].get(workload) or results[PREVIOUS_RELEASE]["rollback"]
        yield Figure(
            f"{workload}, {conditions}", theirs / ours, f"{ours:.1f} vs. {theirs:.1f} s ({PREVIOUS_RELEASE})"
        )


@contextmanager
def _timed(seconds: Seconds, workload: str) -> Iterator[None]:
    began_seconds = time.monotonic()
    yield
    seconds[workload] = time.monotonic() - began_seconds


def _paths(count: int) -> list[str]:
    return [f"/tree/{number // _FILES_PER_DIRECTORY}/{number}" for number in range(count)]


def _for_each(paths: list[str], action: Callable[[str], object]) -> None:
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(action, paths))


def _in_bucket(directory: Path, environment: dict[str, str], minio: MinioServer, name: str, count: int) -> Seconds:
    minio.client().create_bucket(Bucket=name)
    with ExitStack() as stack:
        proxy = stack.enter_context(closing(BucketProxy(minio.address[1])))
        backend = {
            "default_backend": "s3",
            "s3_bucket_name": name,
            "s3_endpoint": proxy.endpoint,
            "s3_access_key": MinioServer.access_key,
            "s3_secret_key": MinioServer.secret_key,
        }
        node, _ = stack.enter_context(daemon(directory, {"backend": backend}, environment))
        client = stack.enter_context(Client(node.origin, node.keys[USER]))
        http = stack.enter_context(closing(node.client(USER, timeout_seconds=_TIMEOUT_SECONDS)))
        _for_each(_paths(count), lambda path: client.write(path, os.urandom(_FILE_BYTES)))
        proxy.delay_seconds = _BUCKET_DELAY_SECONDS
        seconds: Seconds = {}
        with _timed(seconds, "WebDAV COPY"):
            copied = http.request("COPY", "/dav/tree", headers={"Destination": "/dav/copy"})
        with _timed(seconds, "ZIP"):
            archive = http.request("GET", "/v1/files/copy/?archive=zip")
        with zipfile.ZipFile(io.BytesIO(archive.body)) as files:
            if copied.status != 201 or files.testzip() or sum(not f.is_dir() for f in files.infolist()) != count:
                raise RuntimeError("the copy or its archive is incomplete")
        return seconds


def _roll_back(node: Daemon, count: int, set_slow: Callable[[bool], None]) -> Seconds:
    seconds: Seconds = {}
    paths = _paths(count)
    with Client(node.origin, node.keys[USER]) as client, Client(node.origin, node.keys[ADMINS[0]]) as admin:
        client.mkdir("/tree")
        admin.set_policy("/tree", history={"keep": 86_400, "overwrites": True})
        _for_each(paths, lambda path: client.write(path, b"good"))
        for workload, renames, user in _ROLLBACKS:
            if user and node.environment:
                break  # the release cannot do this, so its whole rollback is the baseline
            to = datetime.now(UTC)
            if renames:
                _for_each(paths, lambda path: client.move(path, f"{path}.locked"))
            else:
                _for_each(paths[::2], lambda path: client.write(path, b"encrypted"))
                _for_each(paths[1::2], client.remove)
            os.sync()
            set_slow(True)
            with _timed(seconds, workload):
                admin.rollback("/tree", to, renames=renames, user=user)
            set_slow(False)
            files = {each.path: each.size for each in client.list("/tree", recursive=True) if not each.is_directory}
            if files != dict.fromkeys(paths, len(b"good")):
                raise RuntimeError(f"the {workload} is incomplete")
    return seconds
