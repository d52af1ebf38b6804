"""Compares multipart uploads from real clients with MinIO and the last release. Each part has 8 MiB."""

import contextlib
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

from benchmarks.costs import Cost, compare_costs
from benchmarks.figures import MIB, Figure, Scale, compare, interleave
from benchmarks.released import versions
from benchmarks.s3_cluster import callfs_cluster
from benchmarks.s3_objects import endpoints
from benchmarks.s5cmd import REGION, Endpoint, random_files
from benchmarks.subjects import CALLFS

_PART_BYTES = 8 * MIB
_PARALLEL_PARTS = 10
_OBJECT = {"Bucket": "bucket", "Key": "large"}


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure whole uploads to one node, with boto3's default settings and with s5cmd."""
    size = scale.large_bytes // 2
    with endpoints(directory) as servers, random_files(size, 1) as source:
        for client, upload in (("boto3", _with_boto3), ("s5cmd", _with_s5cmd)):
            uploads = {name: partial(upload, each, next(source.iterdir())) for name, each in servers.items()}
            yield from compare_costs(f"multipart upload with {client}", size // MIB, "MiB", scale.rounds, uploads)


def measure_cluster(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure whole uploads to three nodes, which keep two copies."""
    size = scale.large_bytes // 4
    with contextlib.ExitStack() as stack:
        source = next(stack.enter_context(random_files(size, 1)).iterdir())
        uploads = {
            name: partial(_with_s5cmd, stack.enter_context(callfs_cluster(directory / name, environment)), source)
            for name, environment in versions(directory).items()
        }
        yield from compare_costs("multipart upload to three nodes", size // MIB, "MiB", scale.rounds, uploads)


def measure_completion(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure only the request that completes a large upload. Lower is better."""
    size = 4 * scale.large_bytes
    with endpoints(directory) as servers:
        times = interleave(
            3, {name: partial(_completion_milliseconds, each, size) for name, each in servers.items()}
        )
    for other in times.keys() - {CALLFS}:
        yield compare(f"completion of {size // MIB} MiB, vs. {other}", (times[CALLFS], times[other]), "ms", other)


def _client(endpoint: Endpoint, **config: Any) -> Any:
    key_id, secret = endpoint.credentials
    return boto3.client(
        "s3",
        region_name=REGION,
        endpoint_url=next(iter(endpoint.nodes)),
        aws_access_key_id=key_id,
        aws_secret_access_key=secret,
        config=Config(**config),
    )


def _with_boto3(endpoint: Endpoint, source: Path) -> Cost:
    with contextlib.closing(_client(endpoint)) as s3:
        cost = endpoint.cost_of(partial(s3.upload_file, source, **_OBJECT))
        s3.delete_object(**_OBJECT)
    return cost


def _with_s5cmd(endpoint: Endpoint, source: Path) -> Cost:
    options, target = ("--part-size=8", f"--concurrency={_PARALLEL_PARTS}"), "s3://{Bucket}/{Key}".format(**_OBJECT)
    cost = endpoint.run("cp", *options, str(source), target)
    endpoint.run("rm", target)
    return cost


def _completion_milliseconds(endpoint: Endpoint, size: int) -> float:
    content = os.urandom(_PART_BYTES)
    config = {"s3": {"payload_signing_enabled": False}, "request_checksum_calculation": "when_required"}
    with contextlib.closing(_client(endpoint, **config)) as s3, ThreadPoolExecutor(_PARALLEL_PARTS) as threads:
        upload = _OBJECT | {"UploadId": s3.create_multipart_upload(**_OBJECT)["UploadId"]}

        def send(number: int) -> dict[str, Any]:
            return {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=content)["ETag"]}

        parts = list(threads.map(send, range(1, size // _PART_BYTES + 1)))
        started = time.perf_counter()
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        seconds = time.perf_counter() - started
        s3.delete_object(**_OBJECT)
    return 1e3 * seconds
