"""Construction of the resources that manage and serve share links."""

from __future__ import annotations

import time
from urllib.parse import urlsplit

from callfs.config.schema import Config
from callfs.fs.filesystem import Filesystem
from callfs.telemetry.metrics import Metrics
from callfs.web.rate_limit import RateLimiter
from callfs.web.resources.link_download import DownloadResource
from callfs.web.resources.link_upload import LinkUploadResource
from callfs.web.resources.links import LinkResource


def link_resources(
    config: Config, filesystem: Filesystem, making: RateLimiter, using: RateLimiter, metrics: Metrics
) -> tuple[object, ...]:
    """
    Build the link resources.

    :param create_limit: the per-client rate limit for creating links.
    :param use_limit: the per-client rate limit for using links.
    """
    seconds, url = time.monotonic, config.external_url
    return (
        LinkResource(filesystem, external_url=url, limit=making, seconds=seconds, metrics=metrics),
        DownloadResource(
            filesystem,
            instance_id=config.instance_discovery.instance_id,
            limit=using,
            seconds=seconds,
            metrics=metrics,
            base_path=urlsplit(url).path,
        ),
        LinkUploadResource(
            filesystem,
            limit=using,
            seconds=seconds,
            metrics=metrics,
            max_upload_bytes=config.server.max_upload_bytes,
        ),
    )
