"""Bucket policies, the public access block and the object ownership."""

from callfs.model import Inode, Level
from callfs.publishing import AccessBlock, Ownership, publication_of
from callfs.runtime.quantities import size_text
from callfs.web.messages import Response
from callfs.web.s3.content import SMALL_BYTES, read_body
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.policy_documents import MAX_BYTES, format_policy, malformed_policy, parse_policy
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import element, parse, xml_response

OPERATIONS = Operations()

_BLOCK = "PublicAccessBlockConfiguration"
_FLAGS = {name.title().replace("_", ""): name for name in AccessBlock.__struct_fields__}


async def _bucket(request: S3Request, level: Level) -> Inode:
    return await request.fs.buckets.find(request.principal, request.bucket_path, level)


@OPERATIONS.add("GetBucketPolicy", "GET", BUCKET, "policy")
async def get_bucket_policy(request: S3Request) -> Response:
    """Report the policy, which includes the bucket's grants to ``anyone``."""
    policy = await request.fs.publishing.policy_of(await _bucket(request, Level.READ))
    if policy is None:
        raise S3Error("NoSuchBucketPolicy", "the bucket has no policy", BucketName=request.bucket)
    return Response(
        headers={"Content-Type": "application/json"}, body=format_policy(policy, request.bucket).encode()
    )


@OPERATIONS.add("PutBucketPolicy", "PUT", BUCKET, "policy")
async def put_bucket_policy(request: S3Request) -> Response:
    """Replace the policy."""
    bucket = await _bucket(request, Level.MANAGE)
    try:
        data = await read_body(request, MAX_BYTES)
    except S3Error as error:
        if error.s3_code == "MaxMessageLengthExceeded":
            raise malformed_policy(f"it exceeds the maximum size of {size_text(MAX_BYTES)}") from None
        raise
    policy = parse_policy(data, request.bucket)
    await request.fs.publishing.set_policy(request.principal, bucket, policy)
    return Response(status=204)


@OPERATIONS.add("DeleteBucketPolicy", "DELETE", BUCKET, "policy")
async def delete_bucket_policy(request: S3Request) -> Response:
    """Delete the policy, and revoke the bucket's grants to ``anyone``. ACLs stay."""
    await request.fs.publishing.set_policy(request.principal, await _bucket(request, Level.MANAGE), None)
    return Response(status=204)


@OPERATIONS.add("GetBucketPolicyStatus", "GET", BUCKET, "policyStatus")
async def get_bucket_policy_status(request: S3Request) -> Response:
    """Report whether the bucket has a policy or an ACL for everybody, even if that is suspended."""
    bucket = await _bucket(request, Level.READ)
    is_public = publication_of(bucket).is_listed or await request.fs.publishing.policy_of(bucket) is not None
    return xml_response("PolicyStatus", element("IsPublic", is_public))


@OPERATIONS.add("GetPublicAccessBlock", "GET", BUCKET, "publicAccessBlock")
async def get_public_access_block(request: S3Request) -> Response:
    """Report the public access block."""
    block = publication_of(await _bucket(request, Level.READ)).block
    if block is None:
        message = "the bucket has no public access block"
        raise S3Error("NoSuchPublicAccessBlockConfiguration", message, BucketName=request.bucket)
    return xml_response(_BLOCK, *(element(name, getattr(block, field)) for name, field in _FLAGS.items()))


@OPERATIONS.add("PutPublicAccessBlock", "PUT", BUCKET, "publicAccessBlock")
async def put_public_access_block(request: S3Request) -> Response:
    """Replace the public access block. An omitted flag is false."""
    bucket = await _bucket(request, Level.MANAGE)
    root = parse(await read_body(request, SMALL_BYTES), _BLOCK).only(*_FLAGS)
    block = AccessBlock(**{field: bool(root.boolean(name)) for name, field in _FLAGS.items()})
    await request.fs.publishing.set_block(request.principal, bucket, block)
    return Response()


@OPERATIONS.add("DeletePublicAccessBlock", "DELETE", BUCKET, "publicAccessBlock")
async def delete_public_access_block(request: S3Request) -> Response:
    """Delete the public access block."""
    await request.fs.publishing.set_block(request.principal, await _bucket(request, Level.MANAGE), None)
    return Response(status=204)


def parse_ownership(text: str) -> Ownership:
    """Return the object ownership with a name, or raise ``InvalidArgument``."""
    try:
        return Ownership(text)
    except ValueError:
        raise invalid_argument("ObjectOwnership", text, f"must be one of {', '.join(Ownership)}") from None


@OPERATIONS.add("GetBucketOwnershipControls", "GET", BUCKET, "ownershipControls")
async def get_bucket_ownership_controls(request: S3Request) -> Response:
    """Report the object ownership."""
    ownership = publication_of(await _bucket(request, Level.READ)).ownership
    if ownership is None:
        message = "the bucket has no ownership controls"
        raise S3Error("OwnershipControlsNotFoundError", message, BucketName=request.bucket)
    return xml_response("OwnershipControls", element("Rule", element("ObjectOwnership", ownership.value)))


@OPERATIONS.add("PutBucketOwnershipControls", "PUT", BUCKET, "ownershipControls")
async def put_bucket_ownership_controls(request: S3Request) -> Response:
    """Set the object ownership, which decides whether ACLs apply."""
    bucket = await _bucket(request, Level.MANAGE)
    rule = parse(await read_body(request, SMALL_BYTES), "OwnershipControls").only("Rule").required("Rule")
    ownership = parse_ownership(rule.only("ObjectOwnership").required("ObjectOwnership").value)
    await request.fs.publishing.set_ownership(request.principal, bucket, ownership)
    return Response()


@OPERATIONS.add("DeleteBucketOwnershipControls", "DELETE", BUCKET, "ownershipControls")
async def delete_bucket_ownership_controls(request: S3Request) -> Response:
    """Delete the object ownership, so that ACLs apply."""
    await request.fs.publishing.set_ownership(request.principal, await _bucket(request, Level.MANAGE), None)
    return Response(status=204)
