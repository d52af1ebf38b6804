"""
MinIO's health checks, which ``mc ready`` and many Compose files request on the S3 port.

``live`` succeeds while the process runs. ``ready`` and ``cluster/read`` return 503 unless the node is ready, and
``cluster`` also needs a writable default backend. If a bucket is named ``minio``, the paths are its keys instead.
"""

from contextlib import suppress

from twisted.internet.defer import Deferred

from callfs.errors import CallFSError, FileNotFound, MetadataUnavailable
from callfs.publishing import VISITOR
from callfs.runtime.deferreds import with_timeout
from callfs.web.messages import Response
from callfs.web.query import query_parameters
from callfs.web.responses import NO_STORE
from callfs.web.rest.system import ReadinessCheck, is_ready
from callfs.web.s3 import keys
from callfs.web.s3.errors import S3Error
from callfs.web.s3.request import S3Services
from callfs.web.server.http.front_end import Incoming
from callfs.web.server.http.request_head import RequestHead

_LIVE, _CLUSTER = "/minio/health/live", "/minio/health/cluster"
PATHS = frozenset((_LIVE, "/minio/health/ready", _CLUSTER, f"{_CLUSTER}/read"))

_LOOKUP_SECONDS = 0.5
"""Less than the usual timeout of a liveness probe, which must succeed while the metadata store does not respond."""


class HealthChecks:
    """
    The responder to :data:`PATHS`.

    :param readiness: the check behind ``/health/ready``.
    :param default_backend: the backend that must accept uploads for the check ``cluster``.
    """

    def __init__(self, services: S3Services, readiness: ReadinessCheck, default_backend: str) -> None:
        self._services = services
        self._readiness = readiness
        self._default_backend = default_backend
        self._has_bucket = False

    def is_check(self, head: RequestHead) -> bool:
        """Return whether a request has the form of a health check."""
        return (
            head.path in PATHS
            and head.method in ("GET", "HEAD")
            and not keys.address_of(head.host, head.path, self._services.settings.domains).is_virtual_host
        )

    async def respond(self, incoming: Incoming) -> Response | None:
        """Answer a health check. Return ``None`` if the request is for an object instead."""
        head = incoming.head
        if not self.is_check(head) or await self._is_bucket(incoming):
            return None
        incoming.route = head.path
        if head.path == _CLUSTER and query_parameters(head.query).get("maintenance") == "true":
            raise S3Error(
                "NotImplemented", "to see whether this node can be stopped, run 'callfs node safe-to-stop'"
            )
        is_healthy = True
        if head.path != _LIVE:
            parts = await self._readiness()
            backend = parts["backends"].get(self._default_backend, {})
            is_healthy = is_ready(parts) and (head.path != _CLUSTER or backend.get("writable", True))
        return Response(status=200 if is_healthy else 503, headers=NO_STORE, content_length=0)

    async def _is_bucket(self, incoming: Incoming) -> bool:
        """Return whether a bucket is named ``minio``. Without the metadata store, the last result applies."""
        if is_signed(incoming.head):
            await self._look_up()  # a client that may be reading an object must never get an empty one instead
        elif incoming.site.ready:
            lookup = Deferred.fromCoroutine(self._look_up())
            with suppress(CallFSError):
                await with_timeout(
                    lookup, _LOOKUP_SECONDS, self._services.clock, lambda: MetadataUnavailable("timed out")
                )
        return self._has_bucket

    async def _look_up(self) -> None:
        try:
            await self._services.filesystem.buckets.find(VISITOR, "/minio")
            self._has_bucket = True
        except FileNotFound:
            self._has_bucket = False


def is_signed(head: RequestHead) -> bool:
    """Return whether a request has a signature in a header or in its URL."""
    return "authorization" in head.headers or "Signature=" in head.query
