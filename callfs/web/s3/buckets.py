"""Listing, creating and deleting buckets, and the bucket settings that are always unset."""

import base64
from contextlib import suppress

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.model import Level
from callfs.publishing import Ownership, may_list, publication_of
from callfs.web import write_options
from callfs.web.messages import Response
from callfs.web.s3 import acl, keys, object_lock, public_access, tagging
from callfs.web.s3.content import SMALL_BYTES, read_body
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.operations import BUCKET, SERVICE, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Content, element, parse, timestamp, xml_response

OPERATIONS = Operations()

_MAX_BUCKETS = 10_000
_DEFAULT_REGION = "us-east-1"


@OPERATIONS.add(
    "ListBuckets", "GET", SERVICE, parameters=["bucket-region", "continuation-token", "max-buckets", "prefix"]
)
async def list_buckets(request: S3Request) -> Response:
    """List the buckets that the principal can read, or that lead to a directory that they can."""
    query, region = request.query, request.services.settings.region
    limit, prefix = request.number("max-buckets", _MAX_BUCKETS, 1, _MAX_BUCKETS), query.get("prefix", "")
    after, found = _decode_token(query.get("continuation-token", "")), []
    if query.get("bucket-region", region) == region:
        async for bucket in request.fs.buckets.usable(request.principal, after):
            name = paths.name(bucket.path)
            if name.startswith(prefix) and keys.is_bucket_name(name):
                found.append((name, timestamp(bucket.created_at)))
            if len(found) > limit:
                break
    token = base64.urlsafe_b64encode(found[limit - 1][0].encode()).decode() if len(found) > limit else None
    buckets = (
        element("Bucket", element("Name", name), element("CreationDate", date), element("BucketRegion", region))
        for name, date in found[:limit]
    )
    return xml_response(
        "ListAllMyBucketsResult",
        acl.owner_element(request.principal.user),
        element("Buckets", *buckets),
        element("ContinuationToken", token),
        element("Prefix", query.get("prefix")),
    )


def _decode_token(token: str) -> str:
    try:
        name = base64.b64decode(token, b"-_", validate=True).decode()
    except ValueError:
        name = "/"
    if token and not keys.is_bucket_name(name):
        raise invalid_argument("continuation-token", token, "is not a token from an earlier response")
    return name


@OPERATIONS.add("CreateBucket", "PUT", BUCKET)
async def create_bucket(request: S3Request) -> Response:
    """Create a bucket. If the principal already has it, the request succeeds, but may not ask for any settings."""
    headers, buckets, path = request.headers, request.fs.buckets, request.bucket_path
    is_listed = acl.is_public_requested(headers)
    ownership = (text := headers.get("x-amz-object-ownership")) and public_access.parse_ownership(text)
    if is_listed and ownership is Ownership.ENFORCED:
        raise S3Error("InvalidBucketAclWithObjectOwnership", f"{ownership} disables ACLs such as public-read")
    tags = await _read_configuration(request)
    if headers.get("x-amz-bucket-namespace", "global") != "global":
        raise not_implemented("bucket namespaces")
    if tags and request.principal.level < Level.MANAGE:
        raise PermissionDenied(f"this key allows only {request.principal.level.label}, and bucket tags need manage")
    is_locked = request.flag("x-amz-bucket-object-lock-enabled")
    if is_locked:
        object_lock.check_may_enable_lock(request)
    if is_listed:
        request.fs.publishing.check_may_publish_new(request.principal, path)

    async def create() -> bool:
        if await buckets.has_share_in(request.principal, path):
            return False
        keys.check_new_bucket_name(request.bucket)
        is_new = await buckets.create(request.principal, path)
        if is_new and is_locked:
            await object_lock.enable_lock(request)
        if is_new and tags:
            await tagging.set_bucket_tags(request, tags)
        if is_new and (ownership or is_listed):
            publishing, bucket = request.fs.publishing, await buckets.find(request.principal, path)
            if ownership:
                await publishing.set_first_ownership(request.principal, bucket, ownership)
            await publishing.set_listed(request.principal, bucket, is_listed)
        return is_new

    if not await buckets.in_background(create()) and (
        is_locked or tags or is_listed or (ownership and not await _keeps_ownership(request, ownership))
    ):
        raise S3Error("BucketAlreadyOwnedByYou", "the bucket exists, and its settings were not changed")
    return Response(headers={"Location": path})


async def _keeps_ownership(request: S3Request, ownership: Ownership) -> bool:
    """Let a manager give an existing bucket its first object ownership. Return whether it has no other."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path)
    if (current := publication_of(bucket).ownership) is None:
        # Applications have always been able to repeat this request without managing the bucket.
        with suppress(PermissionDenied):
            await request.fs.buckets.find(request.principal, bucket.path, Level.MANAGE)
            await request.fs.publishing.set_first_ownership(request.principal, bucket, ownership)
    return current in (None, ownership)


async def _read_configuration(request: S3Request) -> dict[str, str]:
    """Check the body of CreateBucket, and return the tags in it."""
    body, region = await read_body(request, SMALL_BYTES), request.services.settings.region
    if not body:
        return {}
    root = parse(body, "CreateBucketConfiguration").only("LocationConstraint", "Tags", "Location", "Bucket")
    if root.children("Location") or root.children("Bucket"):
        raise not_implemented("directory buckets")
    # Configuration files may spell out the default, so only another value shows that the region was chosen.
    if (root.text("LocationConstraint") or region) != region and region != _DEFAULT_REGION:
        raise S3Error("IllegalLocationConstraintException", f"this server's only region is {region}")
    tags = root.child("Tags")
    return {} if tags is None else tagging.bucket_tags(tags)


@OPERATIONS.add("HeadBucket", "HEAD", BUCKET, anonymous=True)
async def head_bucket(request: S3Request) -> Response:
    """Report whether a bucket exists and is accessible."""
    headers = {"x-amz-bucket-region": request.services.settings.region}
    try:
        if not may_list(await request.fs.buckets.find(request.principal, request.bucket_path), ""):
            await request.fs.buckets.find_usable(request.principal, request.bucket_path)
    except PermissionDenied as error:
        raise S3Error("AccessDenied", error.message, headers) from None
    return Response(headers=headers, content_length=0)


@OPERATIONS.add("GetBucketLocation", "GET", BUCKET, "location", anonymous=True)
async def get_bucket_location(request: S3Request) -> Response:
    """Report the region. Amazon's default region has an empty name here."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path)
    if not publication_of(bucket).active_policy.shows_location:
        await request.fs.buckets.find_usable(request.principal, request.bucket_path)
    region = request.services.settings.region
    return xml_response("LocationConstraint", None if region == _DEFAULT_REGION else region)


@OPERATIONS.add("DeleteBucket", "DELETE", BUCKET)
async def delete_bucket(request: S3Request) -> Response:
    """Delete an empty bucket."""
    write_options.refuse_readable(request.headers)
    await request.fs.buckets.delete(request.principal, request.bucket_path)
    return Response(status=204)


def _add_missing_setting(name: str, subresource: str, code: str) -> None:
    """Register the reading and the deletion of a setting that no bucket has. Setting it is refused."""

    @OPERATIONS.add(f"Get{name}", "GET", BUCKET, subresource)
    async def get(request: S3Request) -> Response:
        await request.fs.buckets.find(request.principal, request.bucket_path, Level.READ)
        raise S3Error(code, f"the bucket has no {subresource} setting", BucketName=request.bucket)

    @OPERATIONS.add(f"Delete{name}", "DELETE", BUCKET, subresource)
    async def delete(request: S3Request) -> Response:
        await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
        return Response(status=204)


def _add_default_setting(name: str, subresource: str, root: str, content: Content = None) -> None:
    """Register the reading of a setting that is the same for every bucket. Setting it is refused."""

    @OPERATIONS.add(f"Get{name}", "GET", BUCKET, subresource)
    async def get(request: S3Request) -> Response:
        await request.fs.buckets.find(request.principal, request.bucket_path, Level.READ)
        return xml_response(root, content)


_add_missing_setting("BucketReplication", "replication", "ReplicationConfigurationNotFoundError")
_add_missing_setting("BucketWebsite", "website", "NoSuchWebsiteConfiguration")
_add_default_setting("BucketAccelerateConfiguration", "accelerate", "AccelerateConfiguration")
_add_default_setting("BucketLogging", "logging", "BucketLoggingStatus")
_add_default_setting("BucketNotificationConfiguration", "notification", "NotificationConfiguration")
_add_default_setting(
    "BucketRequestPayment", "requestPayment", "RequestPaymentConfiguration", element("Payer", "BucketOwner")
)
