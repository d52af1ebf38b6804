"""Routes about the daemon itself: health, metrics and its addresses."""

import base64
from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit

from klein import Klein
from msgspec import Struct
from twisted.internet.defer import Deferred

from callfs.config.addresses import HostPort, tcp_address
from callfs.config.schema import Config
from callfs.errors import PermissionDenied
from callfs.paths import ROOT
from callfs.ssh_keys import fingerprint
from callfs.web.messages import Request, Response
from callfs.web.responses import NO_STORE, json_response, small_response
from callfs.web.routing import (
    Access,
    Operation,
    route,
)
from callfs.web.schemas import documented

ReadinessCheck = Callable[[], Deferred[Mapping[str, Mapping[str, Any]]]]
Render = Callable[[], tuple[str, bytes] | Deferred[tuple[str, bytes]]]

_WILDCARDS = ("", "0.0.0.0", "::")  # noqa: S104 - compared, not bound


class Health(Struct):
    """The process is alive."""

    status: Literal["ok"]


class Readiness(Struct):
    """:param parts: the state of each component: ``ok``, and any further details."""

    status: Literal["ready", "unavailable"]
    parts: Mapping[
        str, Annotated[Mapping[str, Any], documented(properties={"ok": {"type": "boolean"}}, required=["ok"])]
    ]


class _S3Endpoint(Struct):
    """:param url: null for a UNIX socket."""

    url: str | None
    region: str


class _SftpEndpoint(Struct):
    url: str | None
    host_keys: list[str]
    fingerprints: list[str]


class Endpoints(Struct):
    """
    The URLs of a node.

    :param url: the base URL of the REST API.
    :param s3: the S3 listener's own address, or null if the S3 API is disabled.
    :param sftp: the SFTP listener's own address, public host keys and their fingerprints, or null if SFTP is
        disabled.
    """

    url: str
    webdav: str
    s3: _S3Endpoint | None
    sftp: _SftpEndpoint | None


class HealthResource:
    """
    The liveness and readiness checks.

    :param readiness: returns a Deferred that fires with the status of each component by name: a boolean ``ok`` and
        any further details.
    """

    router = Klein()

    def __init__(self, readiness: ReadinessCheck) -> None:
        self._readiness = readiness

    @route(router, "/health", methods=("GET", "HEAD"), access=Access.PUBLIC)
    @Operation("health", "system", head="headHealth")
    async def alive(self, request: Request) -> Health:
        """Check whether the process is alive."""
        return Health("ok")

    @route(router, "/health/ready", methods=("GET", "HEAD"), access=Access.PUBLIC)
    @Operation(
        "ready",
        "system",
        {200: "Every component is ready.", 503: "At least one component is not ready."},
        head="headReady",
        returns=Readiness,
    )
    async def ready(self, request: Request) -> Response:
        """Check whether every component is ready."""
        parts = await self._readiness()
        if is_ready(parts):
            return json_response(request, Readiness("ready", parts), 200, NO_STORE)
        return json_response(request, Readiness("unavailable", parts), 503, NO_STORE)


def is_ready(parts: Mapping[str, Mapping[str, Any]]) -> bool:
    """Return whether the result of a readiness check says that every component is ready."""
    return all(part.get("ok") is True for part in parts.values())


class MetricsResource:
    """
    Prometheus metrics for authenticated users.

    :param render: returns the content type and the text of all series.
    """

    router = Klein()

    def __init__(self, render: Render) -> None:
        self._render = render

    @route(router, "/metrics", methods=("GET", "HEAD"))
    @Operation("metrics", "system", "All metrics.", head="headMetrics", returns={"text/plain": str})
    async def metrics(self, request: Request) -> Response:
        """Get metrics in the Prometheus text format."""
        if request.principal.scope != ROOT:
            raise PermissionDenied("a key that is limited to a path cannot read the metrics")
        return await _exposition(request, self._render)


class PublicMetricsResource:
    """
    Prometheus metrics without authentication. This is the only resource served on ``metrics.listen_addr``.

    :param render: as for :class:`MetricsResource`.
    """

    router = Klein()

    def __init__(self, render: Render) -> None:
        self._render = render

    @route(router, "/metrics", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def metrics(self, request: Request) -> Response:
        """Return all metrics in the Prometheus text format."""
        return await _exposition(request, self._render)


class EndpointResource:
    """
    The route that tells users how to configure their clients.

    :param host_keys: returns the public host keys, if SFTP is enabled.
    """

    router = Klein()

    def __init__(self, config: Config, host_keys: Callable[[], Awaitable[list[str]]] | None = None) -> None:
        self._config = config
        self._host_keys = host_keys

    @route(router, "/v1/endpoints", headers={})
    @Operation("getEndpoints", "system")
    async def read(self, request: Request) -> Endpoints:
        """Get the URLs of this node's REST API, WebDAV, S3 API and SFTP server."""
        config, s3, sftp = self._config, None, None
        if config.s3.listen_addr is not None:
            own_url = _url(config, "https" if config.tls else "http", config.s3.listen_addr)
            s3 = _S3Endpoint(config.s3.external_url or own_url, config.s3.region)
        if config.sftp.listen_addr is not None and self._host_keys is not None:
            keys = await self._host_keys()
            fingerprints = [fingerprint(base64.b64decode(key.split()[1])) for key in keys]
            sftp = _SftpEndpoint(_url(config, "sftp", config.sftp.listen_addr), keys, fingerprints)
        return Endpoints(config.external_url, f"{config.external_url}/dav/", s3, sftp)


async def _exposition(request: Request, render: Render) -> Response:
    rendered = render()
    content_type, text = await rendered if isinstance(rendered, Deferred) else rendered
    return small_response(request, text, content_type, headers=NO_STORE)


def _url(config: Config, scheme: str, listen_address: str) -> str | None:
    """Return a listener's own address, with the host of the external URL in place of a wildcard."""
    address = tcp_address(listen_address)
    if address is None:
        return None
    host = urlsplit(config.external_url).hostname or "" if address.host in _WILDCARDS else address.host
    return f"{scheme}://{HostPort(host, address.port)}"
