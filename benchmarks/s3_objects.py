"""Compares ordinary S3 work on a newly installed node with MinIO and the last release."""

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.costs import compare_costs
from benchmarks.figures import Figure, Scale
from benchmarks.released import versions
from benchmarks.s5cmd import WORKLOADS, Endpoint, stored_prefix, transfers
from benchmarks.servers import USER, daemon
from benchmarks.subjects import MINIO, MINIO_KEY, NEW_CONFIGURATION, minio
from tests.support.s3_api import s3_endpoint, s3_settings
from tests.support.waiting import eventually


@contextlib.contextmanager
def endpoints(directory: Path) -> Iterator[dict[str, Endpoint]]:
    """Run both versions of CallFS, and MinIO."""
    with contextlib.ExitStack() as stack:
        found = {}
        for name, environment in versions(directory).items():
            node, _ = stack.enter_context(daemon(directory / name, s3_settings(NEW_CONFIGURATION), environment))
            found[name] = Endpoint({s3_endpoint(node): node.pid}, (USER, node.keys[USER]))
        pid, server = stack.enter_context(minio(directory / "minio"))
        found[MINIO] = Endpoint({f"http://{server.host}:{server.port}": pid}, (USER, MINIO_KEY))
        for endpoint in found.values():
            eventually(partial(endpoint.succeeds, "mb", "s3://bucket"), what="the bucket")
        yield found


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure uploads, downloads and server-side copies."""
    with endpoints(directory) as servers:
        yield from transfers(servers, list(WORKLOADS), scale.rounds)
        size, count = WORKLOADS["4 MiB"]
        copies = {name: partial(each.copy, f"{stored_prefix(size)}*") for name, each in servers.items()}
        yield from compare_costs("copy of 4 MiB", count, "objects", scale.rounds, copies)
