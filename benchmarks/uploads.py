"""
Compares uploads whose payload is not signed with MinIO and the last release, over plain HTTP.

These are REST PUTs, and S3 requests with ``UNSIGNED-PAYLOAD``, which presigned URLs and many clients send. MinIO
gets the latter in both cases, and computes only an MD5. CallFS has the settings of a new installation.
"""

import contextlib
import itertools
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks.clients import send_request, send_requests, upload
from benchmarks.costs import Cost, compare_costs
from benchmarks.figures import MIB, Figure, Scale
from benchmarks.large import make_source
from benchmarks.released import versions
from benchmarks.s3_api import UNSIGNED, Api, S3Server, creates_bucket, upload_in_parts
from benchmarks.servers import USER, daemon
from benchmarks.subjects import MINIO, MINIO_KEY, NEW_CONFIGURATION, minio
from benchmarks.wrk import cpu_seconds
from tests.support.s3_api import s3_address, s3_settings
from tests.support.waiting import eventually

_MEDIUM_BYTES = 256 * 1024
_MEDIUM_FILES = 480
_CONNECTIONS = 16

_numbers = itertools.count()


@contextlib.contextmanager
def _apis(directory: Path) -> Iterator[tuple[dict[str, Api], dict[str, Api]]]:
    """Run the servers, and yield their REST APIs and their S3 APIs."""
    with contextlib.ExitStack() as stack:
        rest, s3 = {}, {}
        for name, environment in versions(directory).items():
            settings = s3_settings(NEW_CONFIGURATION)
            node, server = stack.enter_context(daemon(directory / name, settings, environment))
            rest[name] = Api(server, "/v1/files/bucket", node.pid)
            s3[name] = Api(S3Server(s3_address(node)[1], node.keys[USER]), "/bucket", node.pid)
        pid, server = stack.enter_context(minio(directory / "minio"))
        rest[MINIO] = s3[MINIO] = Api(S3Server(server.port, MINIO_KEY), "/bucket", pid)
        for api in s3.values():
            eventually(partial(creates_bucket, api), what="the bucket")
        yield rest, s3


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure medium files over 16 connections, and one large file in one request and in parts."""
    size = scale.large_bytes // 2
    source = make_source(directory / "source", size)
    with _apis(directory) as (rest, s3):
        for title, apis in (("REST PUT", rest), ("unsigned S3 PUT", s3)):
            measures = {name: partial(_put_medium, api) for name, api in apis.items()}
            yield from compare_costs(f"{title} of 256 KiB", _MEDIUM_FILES, "files", scale.rounds, measures)
        for title, apis, in_parts in (("large REST PUT", rest, False), ("unsigned multipart upload", s3, True)):
            measures = {name: partial(_put_large, api, source, in_parts) for name, api in apis.items()}
            yield from compare_costs(title, size // MIB, "MiB", scale.rounds, measures)


def _put_medium(api: Api) -> Cost:
    headers = f"Content-Length: {_MEDIUM_BYTES}\r\n{UNSIGNED if api.is_s3 else ''}"
    prefix, content = f"{api.bucket}/{next(_numbers)}", os.urandom(_MEDIUM_BYTES)
    heads = [api.server.head("PUT", f"{prefix}/{number}", headers) for number in range(_MEDIUM_FILES)]
    shares = [(head + content for head in heads[first::_CONNECTIONS]) for first in range(_CONNECTIONS)]
    with ThreadPoolExecutor(_CONNECTIONS) as threads:
        return _cost(api, lambda: list(threads.map(partial(send_requests, api.server), shares)))


def _put_large(api: Api, source: Path, in_parts: bool) -> Cost:
    target = f"{api.bucket}/large"
    if in_parts:
        cost = _cost(api, partial(upload_in_parts, api.server, target, source))
    else:
        cost = _cost(api, partial(upload, api.server, target, source, UNSIGNED if api.is_s3 else ""))
    send_request(api.server, "DELETE", target)
    return cost


def _cost(api: Api, work: Callable[[], object]) -> Cost:
    cpu, started = cpu_seconds(api.pid), time.perf_counter()
    work()
    return Cost(time.perf_counter() - started, cpu_seconds(api.pid) - cpu)
