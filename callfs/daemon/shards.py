"""Construction of the background services that monitor shards and stored blobs."""

from __future__ import annotations

from callfs.config.schema import Config
from callfs.fs.context import StorageContext
from callfs.fs.maintenance.bucket_scan import BucketScanner
from callfs.fs.maintenance.scrub import Scrubber
from callfs.fs.maintenance.shard_monitor import ShardMonitor
from callfs.fs.placement.rules import S3_BACKEND

ShardServices = tuple[ShardMonitor | Scrubber | BucketScanner, ...]


def build_shard_services(config: Config, context: StorageContext) -> ShardServices:
    """
    Build the services that detect lost shards and damaged blobs.

    :param context: this node's storage context, which must be open before the services start.
    """
    erasure, root = config.erasure, config.backend.localfs_root_path
    services: list[ShardMonitor | Scrubber | BucketScanner] = [ShardMonitor(context, erasure.repair_delay)]
    if erasure.enabled and root is not None:
        services.append(Scrubber(context, erasure.scrub_rate, erasure.scrub_interval, root / "scrubbed"))
    if erasure.enabled and erasure.shard_backend == S3_BACKEND:
        services.append(BucketScanner(context, erasure.scrub_interval))
    return tuple(services)
