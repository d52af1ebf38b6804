"""The front end of the S3 listener: authentication, dispatch and error responses."""

from collections.abc import Awaitable, Callable, Mapping

from msgspec.structs import replace

from callfs.errors import CallFSError, PermissionDenied
from callfs.publishing import VISITOR
from callfs.web import write_options
from callfs.web.cors import Vocabulary
from callfs.web.messages import Response
from callfs.web.query import MUTATING_METHODS, query_parameters
from callfs.web.s3 import (
    acl,
    buckets,
    copies,
    cors,
    deletes,
    encryption,
    health,
    keys,
    lifecycle,
    listing,
    multipart,
    object_lock,
    objects,
    post_form,
    public_access,
    tagging,
    version_listing,
    versioning,
)
from callfs.web.s3.attributes import check_supported
from callfs.web.s3.errors import S3Error, not_implemented, to_s3_error
from callfs.web.s3.operations import BUCKET, OBJECT, SERVICE, Operations
from callfs.web.s3.parameters import with_copied_headers, without_empty_options
from callfs.web.s3.refusals import note_refusal
from callfs.web.s3.request import Caller, S3Request, S3Services
from callfs.web.s3.xml import error_response
from callfs.web.server.http.front_end import FrontEnd, Incoming
from callfs.web.server.http.request_head import RequestHead

Authenticate = Callable[[Incoming, keys.Address], Awaitable[Caller]]

_MODULES = (acl, buckets, copies, cors, deletes, lifecycle, listing, multipart, object_lock, objects, post_form)
OPERATIONS = Operations(
    module.OPERATIONS for module in (*_MODULES, encryption, public_access, tagging, version_listing, versioning)
)


def _is_minio_api(address: keys.Address) -> bool:
    return address.bucket == "minio" and address.key.startswith(("admin/v", "kms/v"))


def request_of(services: S3Services, incoming: Incoming, address: keys.Address, caller: Caller) -> S3Request:
    """Return the request that an operation receives."""
    head = incoming.head
    return S3Request(
        services=services,
        principal=caller.principal if caller.principal.user else VISITOR,
        method=head.method,
        bucket=address.bucket,
        key=address.key,
        headers=caller.headers,
        query=caller.query,
        payload=caller.payload,
        request_id=incoming.request_id,
        audit=incoming.audit,
        host=head.host,
        secure=incoming.client_uses_tls(),
        reserve_memory=incoming.reserve_memory,
        is_virtual_host=address.is_virtual_host,
        authenticate_form=caller.authenticate_form,
    )


class S3FrontEnd(FrontEnd):
    """
    The S3 API. It has a listener of its own, because bucket names would collide with the other routes.

    :param authenticate: verifies a request's signature.
    """

    vocabulary = Vocabulary(methods=("GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"))
    id_header = b"x-amz-request-id"

    def __init__(self, services: S3Services, authenticate: Authenticate, checks: health.HealthChecks) -> None:
        self._checks = checks
        self._services = services
        self._authenticate = authenticate

    def claims(self, head: RequestHead) -> bool:
        """Claim every request."""
        return True

    def is_served_before_ready(self, head: RequestHead) -> bool:
        """See :class:`FrontEnd`."""
        return self._checks.is_check(head) and not health.is_signed(head)

    async def respond(self, incoming: Incoming) -> Response:
        """See :class:`FrontEnd`."""
        services, head = self._services, incoming.head
        if head.path in health.PATHS and (verdict := await self._checks.respond(incoming)) is not None:
            return verdict
        if head.body_length == 0 and "expect" in head.headers:
            incoming.body.request()  # without 100 Continue, older botocore misreads the connection's next response
        address = keys.address_of(head.host, head.path, services.settings.domains)
        cross_origin: Mapping[str, str] = {}
        if head.method == "OPTIONS":
            incoming.route = "s3:Preflight"
            response = await cors.preflight(services, address.bucket, head.headers)
        else:
            if "origin" in head.headers:
                cross_origin = await cors.response_headers(services, address.bucket, head.method, head.headers)
            try:
                response = await self._dispatch(incoming, address)
            except CallFSError as error:
                refusal = to_s3_error(error)
                if refusal.s3_code in ("NoSuchBucket", "NotImplemented") and _is_minio_api(address):
                    refusal = not_implemented(
                        "MinIO's admin API; use 'callfs user', 'callfs key' or 'callfs status'"
                    )
                refusal.headers = {**refusal.headers, **cross_origin}
                if refusal.s3_code == "NoSuchBucket" and "x-amz-copy-source" not in head.headers:
                    refusal.fields["BucketName"] = address.bucket
                raise refusal from None
        return replace(response, headers={**response.headers, **cross_origin}) if cross_origin else response

    async def _dispatch(self, incoming: Incoming, address: keys.Address) -> Response:
        services, head = self._services, incoming.head
        principal, payload, headers, query, authenticate_form = await self._authenticate(incoming, address)
        incoming.attribute_to(principal, is_presigned=not head.headers.get("authorization"))
        if query or "" in headers.values():
            headers, query = without_empty_options(head.method, headers, query)
        target = OBJECT if address.key else BUCKET if address.bucket else SERVICE
        is_copy = head.method == "PUT" and "x-amz-copy-source" in headers
        operation = OPERATIONS.select(head.method, target, query, is_copy)
        incoming.route = f"s3:{operation.name}"
        incoming.path = f"/{address.bucket}/{address.key}".removesuffix("/") if address.bucket else None
        if head.method in MUTATING_METHODS and address.bucket:
            incoming.audit.path = incoming.path
            incoming.audit.version_id = query.get("versionId", "")[:64] or None
        if not (principal.user or operation.anonymous):
            if address.bucket and operation.name != "CreateBucket":
                await services.filesystem.buckets.find(VISITOR, keys.bucket_path(address.bucket))
            raise PermissionDenied("this request needs a signature")
        if head.method in MUTATING_METHODS:
            write_options.refuse_leases(headers)
        if query and head.method in ("PUT", "POST"):
            headers = with_copied_headers(headers, query, "X-Amz-Credential" in query_parameters(head.query))
        caller = Caller(principal, payload, headers, query, authenticate_form)
        request = request_of(services, incoming, address, caller)
        check_supported(headers, operation.name)
        if "x-amz-expected-bucket-owner" in headers and address.bucket:
            await acl.check_owner(request, address.bucket, headers["x-amz-expected-bucket-owner"])
        return await operation.handle(request)

    def note_error(self, incoming: Incoming, error: CallFSError) -> None:
        """See :class:`FrontEnd`."""
        head = incoming.head
        try:
            address = keys.address_of(head.host, head.path, self._services.settings.domains)
            path = f"/{address.bucket}/{address.key}".removesuffix("/")
        except S3Error:
            path = head.path
        note_refusal(incoming.audit, to_s3_error(error), path)

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """See :class:`FrontEnd`."""
        return error_response(to_s3_error(error), request_id)
