"""The short path for signed GetObject and HeadObject requests; see :mod:`callfs.web.server.http.short_path`."""

from msgspec.structs import replace

from callfs.fs.cached_reads import CachedFile, CachedReads
from callfs.metadata.buckets.times import arrival_of, with_arrival
from callfs.web.messages import Response
from callfs.web.s3 import cors, health, keys, lifecycle, objects
from callfs.web.s3.auth.authenticator import S3Authenticator
from callfs.web.s3.front_end import request_of
from callfs.web.s3.request import S3Request, S3Services
from callfs.web.server.http.front_end import Incoming
from callfs.web.server.http.short_path import HEADERS, Read

_ROUTES = {"GET": "s3:GetObject", "HEAD": "s3:HeadObject"}
_PARAMETERS = frozenset({"x-id", *objects.OVERRIDES})
"""The parameters apart from those of a signature. Some SDKs name the operation in ``x-id``."""


class ObjectReader:
    """The reader for :class:`callfs.web.s3.front_end.S3FrontEnd`."""

    def __init__(self, services: S3Services, files: CachedReads, authenticator: S3Authenticator) -> None:
        self._services = services
        self._files = files
        self._authenticator = authenticator

    def recognize(self, incoming: Incoming) -> Read | None:
        """See :class:`callfs.web.server.http.short_path.Reader`."""
        services, head = self._services, incoming.head
        address = keys.address_of(head.host, head.path, services.settings.domains)
        if not address.key or address.key.endswith("/") or head.path in health.PATHS:
            return None
        caller = self._authenticator.cached_caller(incoming, address)
        if caller is None or not _PARAMETERS.issuperset(caller.query):
            return None
        if head.query and not HEADERS.issuperset(caller.headers):  # a presigned URL carries headers
            return None
        path = keys.path_of(address.bucket, address.key)
        if path is None:
            return None
        return Read(caller.principal, path, _ROUTES[head.method], request_of(services, incoming, address, caller))

    def respond(self, read: Read, file: CachedFile) -> Response | None:
        """See :class:`callfs.web.server.http.short_path.Reader`."""
        request: S3Request = read.request
        bucket = file.chain[1]
        rules = request.fs.buckets.lifecycles.cached_rules(bucket.path)
        if rules is None:
            return None
        inode = with_arrival(file.inode, arrival_of(file.chain[:-1]))
        extra = lifecycle.expiration_under(rules, request, inode)
        if request.method == "HEAD":
            response = objects.head_response(request, inode, extra)
        elif (opened := self._files.open(file)) is not None:
            response = objects.object_response(request, replace(opened, inode=inode), extra)
        else:
            return None
        if "origin" not in request.headers:
            return response
        cross_origin = cors.cached_response_headers(request, self._files.store, bucket)
        return None if cross_origin is None else replace(response, headers={**response.headers, **cross_origin})
