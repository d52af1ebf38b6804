"""The addresses at which clients reach this node: ``/v1/endpoints``."""

from __future__ import annotations

from urllib.parse import urlsplit

from klein import Klein

from callfs.config.addresses import HostPort, tcp_address
from callfs.config.schema import Config
from callfs.web.messages import Request, Response
from callfs.web.responses import json_response
from callfs.web.routing import route

_WILDCARDS = ("", "0.0.0.0", "::")  # noqa: S104 - compared, not bound


class EndpointResource:
    """The route that tells users how to configure their clients."""

    router = Klein()

    def __init__(self, config: Config) -> None:
        url = config.external_url
        s3 = None if config.s3.listen_addr is None else {"url": _s3_url(config), "region": config.s3.region}
        self._endpoints = {"url": url, "webdav": f"{url}/dav/", "s3": s3}

    @route(router, "/v1/endpoints", methods=("GET",))
    async def read(self, request: Request) -> Response:
        """Return the URLs of the REST API, WebDAV and the S3 API."""
        return json_response(request, self._endpoints)


def _s3_url(config: Config) -> str | None:
    """Return the S3 listener's own address, with the host of the external URL in place of a wildcard."""
    address = tcp_address(config.s3.listen_addr or "")
    if address is None:
        return None
    host = urlsplit(config.external_url).hostname or "" if address.host in _WILDCARDS else address.host
    return f"{'https' if config.tls else 'http'}://{HostPort(host, address.port)}"
