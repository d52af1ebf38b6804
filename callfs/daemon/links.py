"""Construction of the resources that manage and serve share links."""

from __future__ import annotations

import time
from urllib.parse import urlsplit

from callfs.config.schema import Config
from callfs.fs.filesystem import Filesystem
from callfs.telemetry.metrics import Metrics
from callfs.web.access.rate_limit import RateLimiter
from callfs.web.resources.links.download import DownloadResource
from callfs.web.resources.links.resource import LinkResource
from callfs.web.resources.links.upload import LinkUploadResource


def link_resources(
    config: Config, filesystem: Filesystem, create_limit: RateLimiter, use_limit: RateLimiter, metrics: Metrics
) -> tuple[object, ...]:
    """
    Build the link resources.

    :param create_limit: the per-client rate limit for creating links.
    :param use_limit: the per-client rate limit for using links.
    """
    seconds, url = time.monotonic, config.external_url
    return (
        LinkResource(filesystem, external_url=url, limit=create_limit, seconds=seconds, metrics=metrics),
        DownloadResource(
            filesystem,
            instance_id=config.instance_discovery.instance_id,
            limit=use_limit,
            seconds=seconds,
            metrics=metrics,
            base_path=urlsplit(url).path,
        ),
        LinkUploadResource(
            filesystem,
            limit=use_limit,
            seconds=seconds,
            metrics=metrics,
            max_upload_bytes=config.server.max_upload_bytes,
        ),
    )
