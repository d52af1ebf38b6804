"""
Access control lists. They are disabled, as in Amazon's default for new buckets, because grants decide all access.

A request may only ask for the access that an object has anyway.
"""

from __future__ import annotations

from collections.abc import Mapping

from callfs.errors import PermissionDenied
from callfs.model import Level
from callfs.web.messages import Response
from callfs.web.s3 import keys
from callfs.web.s3.content import SMALL_BYTES, read_body
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.lookup import find_object
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Xml, element, malformed, parse, xml_response

OPERATIONS = Operations()

_PRIVATE = ("private", "bucket-owner-full-control")
_SHARED = ("public-read", "public-read-write", "authenticated-read", "aws-exec-read", "bucket-owner-read")
_GRANTEE = '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser">{}</Grantee>'


def owner_element(user: str, name: str = "Owner") -> Xml:
    """Return the element that identifies a user."""
    return element(name, _identity(user))


def _identity(user: str) -> Xml:
    return Xml(element("ID", user) + element("DisplayName", user))


async def check_owner(request: S3Request, bucket: str, expected: str) -> None:
    """Refuse a request that expects a bucket to belong to another user than it does."""
    if request.is_anonymous:
        raise PermissionDenied("an expected bucket owner needs a signature")
    if (await request.fs.buckets.find(request.principal, keys.bucket_path(bucket))).owner != expected:
        raise PermissionDenied("the bucket does not belong to the expected owner")


async def check_requested(request: S3Request, path: str | None, headers: Mapping[str, str]) -> None:
    """Refuse the ACL headers for the object at ``path``, or for a bucket, unless they change nothing."""
    canned = headers.get("x-amz-acl", "private")
    if canned not in (*_PRIVATE, *_SHARED, "log-delivery-write"):
        raise invalid_argument("x-amz-acl", canned, "must be a canned ACL")
    is_current = canned in _PRIVATE or (
        canned == "public-read" and path and await request.fs.buckets.is_public(path)
    )
    if not is_current or any(name.startswith("x-amz-grant-") for name in headers):
        raise _not_supported()


def _not_supported() -> S3Error:
    return S3Error("AccessControlListNotSupported", "ACLs are disabled; share the bucket with 'callfs grant'")


def _policy(owner: str) -> Response:
    grant = element("Grant", Xml(_GRANTEE.format(_identity(owner))), element("Permission", "FULL_CONTROL"))
    return xml_response("AccessControlPolicy", owner_element(owner), element("AccessControlList", grant))


async def _check_unchanged(request: S3Request, path: str | None, owner: str) -> Response:
    await check_requested(request, path, request.headers)
    if body := await read_body(request, SMALL_BYTES):
        grants = parse(body, "AccessControlPolicy").required("AccessControlList").children("Grant")
        found = {(each.required("Grantee").text("ID"), each.text("Permission")) for each in grants}
        if found != {(owner, "FULL_CONTROL")}:
            raise _not_supported()
    elif "x-amz-acl" not in request.headers:
        raise malformed("the request needs an AccessControlPolicy or x-amz-acl")
    return Response()


@OPERATIONS.add("GetBucketAcl", "GET", BUCKET, "acl")
async def get_bucket_acl(request: S3Request) -> Response:
    """Report full control for the owner."""
    return _policy((await request.fs.buckets.find(request.principal, request.bucket_path, Level.READ)).owner)


@OPERATIONS.add("PutBucketAcl", "PUT", BUCKET, "acl")
async def put_bucket_acl(request: S3Request) -> Response:
    """Accept only the ACL that the bucket has."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    return await _check_unchanged(request, None, bucket.owner)


@OPERATIONS.add("GetObjectAcl", "GET", OBJECT, "acl", parameters=["versionId"])
async def get_object_acl(request: S3Request) -> Response:
    """Report full control for the owner."""
    return _policy((await find_object(request)).owner)


@OPERATIONS.add("PutObjectAcl", "PUT", OBJECT, "acl", parameters=["versionId"])
async def put_object_acl(request: S3Request) -> Response:
    """Accept only the ACL that the object has."""
    inode, path = await find_object(request), keys.path_for_writing(request.bucket, request.key)
    await request.fs.buckets.check_missing(request.principal, path, Level.WRITE)
    return await _check_unchanged(request, path, inode.owner)
