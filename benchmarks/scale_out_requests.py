"""
Counts what requests cost in PostgreSQL and in the bucket, beside the last release. Needs MinIO and a Git checkout.

SQL round trips include those of the background jobs that run meanwhile. Bytes include the HTTP headers.
"""

import io
import os
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import MIB, Figure, Scale
from benchmarks.servers import USER
from benchmarks.slow_writes import Writer, total_rate, warm_up
from benchmarks.stateless_cluster import (
    CONTENT,
    QUOTA_USER,
    REPLACED_FILES,
    StatelessCluster,
    Stores,
    running_stores,
)
from callfs.jobs.usage import INTERVAL_SECONDS as USAGE_INTERVAL_SECONDS
from tests.support.counting_proxies import BucketRequest
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.s3_api import new_bucket, s3_client
from tests.support.waiting import eventually

_PUTS = 200
"""Enough to include the exact reading of the usage that a quota needs from time to time."""
_WARM_UP_PUTS = 50
"""psycopg prepares a statement after five uses on a connection, which takes a round trip."""
_LISTED_KEYS = 200
_DELETED_KEYS = 100
_WRITERS = 16
_DELAY_SECONDS = 0.05


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Make the same requests to both versions. Each figure is that of the new one."""
    code = extract_release(directory)
    with running_stores(directory) as stores:
        released = list(_measure_version(stores, code, scale))
        for new, old in zip(_measure_version(stores, None, scale), released, strict=True):
            yield replace(new, detail=f"{new.detail}; {PREVIOUS_RELEASE}: {old.value:,.2f} ({old.detail})")


def _measure_version(stores: Stores, code: Path | None, scale: Scale) -> Iterator[Figure]:
    with closing(StatelessCluster(stores, 1, code=code)) as cluster:
        yield _puts(cluster, "PUT", USER)
        yield from _nested_keys(cluster)
        yield _creates(cluster, "one directory", ["/together"] * _WRITERS, scale)
        yield _creates(cluster, "separate directories", [f"/apart-{number}" for number in range(_WRITERS)], scale)
        yield _range(cluster)
        yield from _large_objects(cluster)
        cluster.set_quota()
        yield _puts(cluster, "PUT with a quota", QUOTA_USER)
        yield _puts(cluster, "overwrite with a quota", QUOTA_USER)
    with closing(StatelessCluster(stores, 3, {"backend": {"garbage_delay": "3s"}}, code)) as cluster:
        yield _garbage(cluster)


def _puts(cluster: StatelessCluster, title: str, user: str) -> Figure:
    """Count the mean for sequential PUTs. A second call for the same user overwrites the files."""
    counts = []
    with closing(cluster.nodes[0].client(user)) as client:
        for number in range(_WARM_UP_PUTS + _PUTS):
            with cluster.sql.recording() as round_trips:
                client.stored(f"/puts-of-{user}/{number}", os.urandom(len(CONTENT)))
            counts.append(len(round_trips))
    del counts[:_WARM_UP_PUTS]
    detail = f"mean of {_PUTS}, median {statistics.median(counts):.0f}"
    return Figure(f"SQL round trips per {title}", statistics.mean(counts), detail, "trips")


def _nested_keys(cluster: StatelessCluster) -> Iterator[Figure]:
    """List and delete keys that each have two directories of their own."""
    s3, sql = s3_client(cluster.nodes[0], read_timeout=120), cluster.sql
    bucket, keys = new_bucket(s3), [f"h/{number:03}/x/data" for number in range(_LISTED_KEYS)]

    def check_listing(expected: list[str]) -> None:
        if [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] != expected:
            raise UnexpectedResponse("the listing has the wrong keys")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=CONTENT), keys))
    time.sleep(USAGE_INTERVAL_SECONDS)
    counts = []
    for _ in range(3):
        sql.wait_until_quiet()
        with sql.recording() as round_trips:
            check_listing(keys)
        counts.append(len(round_trips))
    title = f"SQL round trips to list {_LISTED_KEYS} nested keys"
    yield Figure(title, statistics.median(counts), f"median of {counts}", "trips")

    with sql.recording() as round_trips:
        with sql.recording() as before_response:
            s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys[:_DELETED_KEYS]]})
        time.sleep(USAGE_INTERVAL_SECONDS)  # to include the job that updates the totals
        sql.wait_until_quiet()
    check_listing(keys[_DELETED_KEYS:])
    title = f"SQL round trips to delete {_DELETED_KEYS} nested keys"
    yield Figure(title, len(round_trips), f"{len(before_response):,} before the response", "trips")


def _creates(cluster: StatelessCluster, title: str, directories: list[str], scale: Scale) -> Figure:
    """Measure how many concurrent creates finish in the time of one round trip to a delayed database."""
    writers = [Writer(cluster.nodes[0], USER, each) for each in directories]
    warm_up(writers)
    cluster.sql.delay_seconds = _DELAY_SECONDS
    rate = total_rate(writers, 1, 2 * scale.seconds)
    cluster.sql.delay_seconds = 0
    detail = f"{rate:.1f} files/s at {1e3 * _DELAY_SECONDS:.0f} ms"
    return Figure(f"creates per round trip, {title}", rate * _DELAY_SECONDS, detail)


@contextmanager
def _content_requests(cluster: StatelessCluster) -> Iterator[list[BucketRequest]]:
    """Record the requests for blobs and sidecars, including those that outlast the block."""
    with cluster.bucket.recording() as requests:
        yield requests
        cluster.bucket.wait_until_quiet()
    requests[:] = [each for each in requests if each.is_for_content]


def _range(cluster: StatelessCluster) -> Figure:
    content, start = os.urandom(MIB), MIB // 2 - 1000
    with closing(cluster.nodes[0].client()) as client:
        client.stored("/ranged", content)
        with _content_requests(cluster) as requests:
            answer = client.get("/ranged", headers={"Range": f"bytes={start}-{start + 99}"})
    if answer.body != content[start : start + 100]:
        raise UnexpectedResponse(f"the range has the wrong content: {answer}")
    fetched = sum(each.received_bytes for each in requests)
    return Figure("fetched for 100 bytes of 1 MiB", fetched / 1024, f"{len(requests)} requests", "KiB")


def _large_objects(cluster: StatelessCluster) -> Iterator[Figure]:
    """Upload and copy objects as boto3 does by default, which uses parts of 8 MiB."""
    s3 = s3_client(cluster.nodes[0], read_timeout=120)
    bucket = new_bucket(s3)

    def traffic(title: str, requests: list[BucketRequest], key: str, content: bytes) -> Figure:
        if s3.get_object(Bucket=bucket, Key=key)["Body"].read() != content:
            raise UnexpectedResponse(f"{title} stored the wrong content")
        sent = sum(each.sent_bytes for each in requests)
        fetched = sum(each.received_bytes for each in requests)
        detail = f"{sent / MIB:.1f} MiB sent and {fetched / MIB:.1f} fetched for {len(content) // MIB}"
        return Figure(f"bucket bytes per byte of {title}", (sent + fetched) / len(content), detail)

    content = os.urandom(64 * MIB)
    with _content_requests(cluster) as requests:
        s3.upload_fileobj(io.BytesIO(content), bucket, "joined")
    yield traffic("a multipart upload", requests, "joined", content)

    content = os.urandom(8 * MIB)
    s3.put_object(Bucket=bucket, Key="source", Body=content)
    with _content_requests(cluster) as requests:
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/source")
    yield traffic("CopyObject", requests, "copy", content)


def _garbage(cluster: StatelessCluster) -> Figure:
    """Count DELETEs. Nodes that all collect garbage repeat them only as far as their timers coincide."""
    cluster.write_files()
    with _content_requests(cluster) as requests:
        cluster.write_files()
        eventually(lambda: cluster.garbage_count() == 0, within_seconds=120, what="an empty garbage queue")
    targets = [each.target for each in requests if each.method == "DELETE"]
    if len(set(targets)) < REPLACED_FILES:
        raise UnexpectedResponse(f"only {len(set(targets))} of {REPLACED_FILES} replaced blobs were deleted")
    title = f"DELETEs for {REPLACED_FILES} replaced files on {len(cluster.nodes)} nodes"
    return Figure(title, len(targets), f"{len(set(targets))} different keys", "requests")
