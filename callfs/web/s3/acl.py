"""
Access control lists. The only ones are ``private`` and ``public-read``, because grants decide the access of users.

On an object, ``public-read`` allows downloading it. On a bucket, it allows listing.
"""

from collections.abc import Mapping

from callfs.errors import PermissionDenied
from callfs.metadata.system_attributes import PUBLIC, RETAINED
from callfs.model import Level
from callfs.publishing import publication_of
from callfs.web.messages import Response
from callfs.web.s3 import keys
from callfs.web.s3.content import SMALL_BYTES, read_body
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.lookup import find_object
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Xml, element, malformed, parse, xml_response

OPERATIONS = Operations()

_PRIVATE = ("private", "bucket-owner-full-control", "bucket-owner-read")
_SHARED = ("public-read-write", "authenticated-read", "aws-exec-read", "log-delivery-write")
_ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
_GRANTEE = '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{}">{}</Grantee>'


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


def is_public_requested(headers: Mapping[str, str]) -> bool:
    """Return whether the ACL headers of a request ask for ``public-read``. Refuse any other access."""
    canned = headers.get("x-amz-acl") or "private"
    if canned not in (*_PRIVATE, *_SHARED, "public-read"):
        raise invalid_argument("x-amz-acl", canned, "must be a canned ACL")
    grants = {
        name: value.replace('"', "") for name, value in headers.items() if name.startswith("x-amz-grant-") and value
    }
    if canned in _SHARED or grants not in ({}, {"x-amz-grant-read": f"uri={_ALL_USERS}"}):
        raise _not_supported(canned if canned in _SHARED else min(grants))
    if grants and headers.get("x-amz-acl"):
        raise S3Error("InvalidRequest", "a request cannot have both a canned ACL and x-amz-grant-read")
    return canned == "public-read" or bool(grants)


async def requested_attributes(request: S3Request, path: str, headers: Mapping[str, str]) -> dict[str, str]:
    """Return the stored headers by which a write asks for the ACL in its request."""
    if not is_public_requested(headers) or request.key.endswith("/"):  # a directory has nothing to download
        return {}
    value = await request.fs.publishing.request_acl(request.principal, path)
    return {} if value is None else {PUBLIC: value}


def _not_supported(what: str) -> S3Error:
    return S3Error(
        "AccessControlListNotSupported",
        f"{what} is not supported; the only ACLs are private and public-read. "
        "Give users access with 'callfs grant', and take uploads by presigned URL",
    )


def _policy(owner: str, is_public: bool) -> Response:
    grants = [(_GRANTEE.format("CanonicalUser", _identity(owner)), "FULL_CONTROL")]
    grants += [(_GRANTEE.format("Group", element("URI", _ALL_USERS)), "READ")] * is_public
    elements = (element("Grant", Xml(grantee), element("Permission", name)) for grantee, name in grants)
    return xml_response("AccessControlPolicy", owner_element(owner), element("AccessControlList", *elements))


async def _read_acl(request: S3Request, owner: str) -> bool:
    """Return whether the headers or the body of a request ask for ``public-read``."""
    is_public = is_public_requested(request.headers)
    if not (body := await read_body(request, SMALL_BYTES)):
        if not (is_public or "x-amz-acl" in request.headers):
            raise malformed("the request needs an AccessControlPolicy or x-amz-acl")
        return is_public
    found = set()
    for grant in parse(body, "AccessControlPolicy").required("AccessControlList").children("Grant"):
        grantee = grant.required("Grantee")
        found.add((grantee.text("ID"), grantee.text("URI"), grant.text("Permission")))
    if found - {(None, _ALL_USERS, "READ")} != {(owner, None, "FULL_CONTROL")}:
        raise _not_supported("this list of grants")
    if (is_public or request.headers.get("x-amz-acl")) and is_public != (len(found) > 1):
        raise S3Error("InvalidRequest", "the ACL in the headers differs from the one in the body")
    return len(found) > 1


@OPERATIONS.add("GetBucketAcl", "GET", BUCKET, "acl")
async def get_bucket_acl(request: S3Request) -> Response:
    """Report full control for the owner, and ``public-read`` if it is in effect."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path, Level.READ)
    publication = publication_of(bucket)
    return _policy(bucket.owner, publication.is_listed and not publication.blocks.ignore_public_acls)


@OPERATIONS.add("PutBucketAcl", "PUT", BUCKET, "acl")
async def put_bucket_acl(request: S3Request) -> Response:
    """Let everybody list the bucket, or end that."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    await request.fs.publishing.set_listed(request.principal, bucket, await _read_acl(request, bucket.owner))
    return Response()


@OPERATIONS.add("GetObjectAcl", "GET", OBJECT, "acl", parameters=["versionId"])
async def get_object_acl(request: S3Request) -> Response:
    """Report full control for the owner, and ``public-read`` if it is in effect."""
    inode = await find_object(request)
    return _policy(inode.owner, await request.fs.publishing.has_acl(inode))


@OPERATIONS.add("PutObjectAcl", "PUT", OBJECT, "acl", parameters=["versionId"])
async def put_object_acl(request: S3Request) -> Response:
    """Publish the current version of an object, or end that."""
    inode, path = await find_object(request), keys.path_for_writing(request.bucket, request.key)
    await request.fs.buckets.check_missing(request.principal, path, Level.WRITE)
    is_public, version_id = await _read_acl(request, inode.owner), request.query.get("versionId")
    if inode.is_directory:
        return Response()
    if RETAINED not in (inode.headers or ()):
        await request.fs.publishing.set_acl(request.principal, path, is_public, version_id)
    elif is_public:
        raise _not_supported("public-read on a noncurrent version")
    return Response()
