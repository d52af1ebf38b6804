"""
Server-side encryption with the server's own keys (SSE-S3): its header, and the default of a bucket.

While the disks are not encrypted, PutBucketEncryption gets 501, and so does continuing an upload that began with
the header. GetBucketEncryption then gets 404, because the default is not in force.
"""

from callfs.metadata.buckets.settings import DEFAULT_ENCRYPTION, has_default_encryption
from callfs.model import Inode, Level
from callfs.web.messages import Response
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error, not_implemented
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Node, element, malformed, xml_response

OPERATIONS = Operations()

HEADER = "x-amz-server-side-encryption"
AES256 = "AES256"
WRITES = frozenset(
    {"PutObject", "CopyObject", "CreateMultipartUpload", "UploadPart", "UploadPartCopy", "CompleteMultipartUpload"}
)
"""The operations that honor the header. MinIO's clients repeat it in the later requests of a multipart upload."""

_ROOT = "ServerSideEncryptionConfiguration"
_DEFAULT = "ApplyServerSideEncryptionByDefault"


async def is_requested(request: S3Request) -> bool:
    """Return whether a write demands encryption. Refuse it if that is not available."""
    if (algorithm := request.headers.get(HEADER)) is None:
        return False
    if algorithm != AES256:
        raise not_implemented(f"the header {HEADER} with any value but {AES256}")
    await request.fs.buckets.require_encryption()
    return True


def headers_of(inode: Inode) -> dict[str, str]:
    """Return the header that reports encryption, if no copy of the object's content is plaintext."""
    return {HEADER: AES256} if inode.blob is not None and inode.blob.is_encrypted() else {}


@OPERATIONS.add("GetBucketEncryption", "GET", BUCKET, "encryption")
async def get_bucket_encryption(request: S3Request) -> Response:
    """Report the default, if new objects are encrypted accordingly."""
    buckets = request.fs.buckets
    message = "the bucket has no encryption setting"
    if has_default_encryption(await buckets.find(request.principal, request.bucket_path, Level.READ)):
        if await buckets.is_encrypting():
            default = element(_DEFAULT, element("SSEAlgorithm", AES256))
            return xml_response(_ROOT, element("Rule", default, element("BucketKeyEnabled", False)))
        message = (
            "the bucket's default encryption is not in force, because this server does not encrypt its disks at "
            "present; writes are refused until it does, or until the setting is deleted"
        )
    raise S3Error("ServerSideEncryptionConfigurationNotFoundError", message, BucketName=request.bucket)


@OPERATIONS.add("PutBucketEncryption", "PUT", BUCKET, "encryption")
async def put_bucket_encryption(request: S3Request) -> Response:
    """Make every later write to the bucket demand encryption."""
    buckets, path = request.fs.buckets, request.bucket_path
    await buckets.find(request.principal, path, Level.MANAGE)
    await buckets.require_encryption()
    _check_rule((await read_xml(request, _ROOT)).only("Rule").required("Rule"))
    await buckets.set_setting(request.principal, path, DEFAULT_ENCRYPTION, AES256.encode())
    return Response()


def _check_rule(rule: Node) -> None:
    rule.only(_DEFAULT, "BucketKeyEnabled", "BlockedEncryptionTypes")
    default = rule.required(_DEFAULT).only("SSEAlgorithm", "KMSMasterKeyID")
    algorithm = default.required("SSEAlgorithm").value.strip()
    if algorithm.startswith("aws:") or default.text("KMSMasterKeyID") or rule.boolean("BucketKeyEnabled"):
        raise not_implemented(f"KMS keys or bucket keys; set only the SSEAlgorithm {AES256}")
    if algorithm != AES256:
        raise malformed(f"SSEAlgorithm must be {AES256}")
    blocked = rule.child("BlockedEncryptionTypes")
    if blocked is not None and any(each.value != "SSE-C" for each in blocked.only("EncryptionType").nodes):
        raise not_implemented("SSE-C, so it cannot be unblocked")


@OPERATIONS.add("DeleteBucketEncryption", "DELETE", BUCKET, "encryption")
async def delete_bucket_encryption(request: S3Request) -> Response:
    """Remove the default. New objects are still encrypted for as long as the disks are."""
    buckets, path = request.fs.buckets, request.bucket_path
    if has_default_encryption(await buckets.find(request.principal, path, Level.MANAGE)):
        await buckets.set_setting(request.principal, path, DEFAULT_ENCRYPTION, None)
    return Response(status=204)
