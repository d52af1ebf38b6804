"""Construction of the resources that manage and serve share links."""

from __future__ import annotations

from urllib.parse import urlsplit

from callfs.config.schema import Config
from callfs.fs.filesystem import Filesystem
from callfs.fs.thumbnails.service import Thumbnails
from callfs.telemetry.metrics import Metrics
from callfs.web.links.browse import BrowseResource
from callfs.web.links.download import DownloadResource
from callfs.web.links.guard import LinkLimits
from callfs.web.links.resource import LinkResource
from callfs.web.links.upload import LinkUploadResource


def link_resources(
    config: Config, filesystem: Filesystem, limits: LinkLimits, metrics: Metrics, thumbnails: Thumbnails | None
) -> tuple[object, ...]:
    """Build the link resources."""
    url, max_bytes = config.external_url, config.server.max_upload_bytes
    base_path = urlsplit(url).path
    filesystem.links.lifetime.max_seconds = int(config.limits.max_link_expiry)
    return (
        LinkResource(filesystem, external_url=url, limits=limits, metrics=metrics),
        DownloadResource(filesystem, limits=limits, metrics=metrics, base_path=base_path, thumbnails=thumbnails),
        # This comes second, because its pattern also matches a URL without a path.
        BrowseResource(filesystem, limits=limits, metrics=metrics, base_path=base_path, thumbnails=thumbnails),
        LinkUploadResource(filesystem, limits=limits, metrics=metrics, max_upload_bytes=max_bytes),
    )
