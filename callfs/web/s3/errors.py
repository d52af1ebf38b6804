"""The errors of the S3 API, and the translation of all other errors into them."""

import math
from collections.abc import Mapping

from callfs.errors import S3_CODE, CallFSError, RetryableError

_CODES_BY_STATUS = {
    403: """AccessDenied AccessForbidden InvalidAccessKeyId InvalidObjectState QuotaExceeded RequestTimeTooSkewed
        SignatureDoesNotMatch""",
    404: """NoSuchBucket NoSuchBucketPolicy NoSuchCORSConfiguration NoSuchKey NoSuchLifecycleConfiguration
        NoSuchObjectLockConfiguration NoSuchPublicAccessBlockConfiguration NoSuchTagSet NoSuchUpload NoSuchVersion
        NoSuchWebsiteConfiguration ObjectLockConfigurationNotFoundError OwnershipControlsNotFoundError
        ReplicationConfigurationNotFoundError ServerSideEncryptionConfigurationNotFoundError""",
    405: "MethodNotAllowed",
    409: """BucketAlreadyExists BucketAlreadyOwnedByYou BucketNotEmpty ConditionalRequestConflict
        ExistingObjectIsDirectory InvalidBucketState ObjectParentIsFile OperationAborted""",
    411: "MissingContentLength",
    412: "PreconditionFailed",
    416: "InvalidPartNumber InvalidRange",
    500: "InternalError",
    501: "NotImplemented",
    503: "ServiceUnavailable SlowDown",
    507: "InsufficientStorage",
}
_STATUS = frozendict({code: status for status, codes in _CODES_BY_STATUS.items() for code in codes.split()})
"""The status of each code. All other codes have 400."""

_S3_CODES: Mapping[str, str] = frozendict(
    {
        "BAD_REQUEST": "InvalidRequest",
        "INVALID_PATH": "InvalidArgument",
        "CHECKSUM_MISMATCH": "XAmzContentSHA256Mismatch",
        "NOT_A_FILE": "ExistingObjectIsDirectory",
        "NOT_A_DIRECTORY": "ObjectParentIsFile",
        "AUTHENTICATION_FAILED": "AccessDenied",
        "PERMISSION_DENIED": "AccessDenied",
        "NOT_FOUND": "NoSuchKey",
        "FILE_NOT_FOUND": "NoSuchKey",
        "METHOD_NOT_ALLOWED": "MethodNotAllowed",
        "REQUEST_TIMEOUT": "RequestTimeout",
        "CONFLICT": "OperationAborted",
        "CONTENT_MOVED": "OperationAborted",
        "FILE_ALREADY_EXISTS": "ObjectParentIsFile",
        "DIRECTORY_NOT_EMPTY": "BucketNotEmpty",
        "PARENT_NOT_A_DIRECTORY": "ObjectParentIsFile",
        "PRECONDITION_FAILED": "PreconditionFailed",
        "PAYLOAD_TOO_LARGE": "EntityTooLarge",
        "URI_TOO_LONG": "InvalidURI",
        "UNSUPPORTED_MEDIA_TYPE": "NotImplemented",
        "RANGE_NOT_SATISFIABLE": "InvalidRange",
        "RESOURCE_LOCKED": "OperationAborted",
        "RATE_LIMITED": "SlowDown",
        "HEADERS_TOO_LARGE": "RequestHeaderSectionTooLarge",
        "PEER_UNAVAILABLE": "ServiceUnavailable",
        "METADATA_UNAVAILABLE": "ServiceUnavailable",
        "INSUFFICIENT_SHARDS": "ServiceUnavailable",
        "CONTENT_LOST": "ServiceUnavailable",
        "SERVICE_UNAVAILABLE": "ServiceUnavailable",
        "INSUFFICIENT_STORAGE": "InsufficientStorage",
        "QUOTA_EXCEEDED": "QuotaExceeded",
    }
)
"""The S3 code for each code of :mod:`callfs.errors`. All others are internal errors, which clients retry."""


class S3Error(CallFSError):
    """
    An error with one of Amazon's codes.

    :param headers: additional response headers.
    :param status: the status, if it is not the code's usual one.
    :param fields: additional elements of the response.
    """

    def __init__(
        self,
        s3_code: str,
        message: str,
        headers: Mapping[str, str] | None = None,
        status: int | None = None,
        **fields: str | int,
    ) -> None:
        super().__init__(message)
        self.s3_code = s3_code
        self.headers = headers or {}
        self.status = status or _STATUS.get(s3_code, 400)
        self.fields = fields


def to_s3_error(error: CallFSError) -> S3Error:
    """Return the error that an S3 client receives."""
    if isinstance(error, S3Error):
        return error
    headers = None
    if isinstance(error, RetryableError) and not error.is_lasting:
        headers = {"Retry-After": str(max(1, math.ceil(error.retry_after_seconds)))}
    return S3Error(error.details.get(S3_CODE) or _S3_CODES.get(error.code, "InternalError"), error.message, headers)


def not_implemented(feature: str) -> S3Error:
    """Return the error that refuses a feature of Amazon S3."""
    return S3Error("NotImplemented", f"CallFS does not implement {feature}")


def invalid_argument(name: str, value: str, rule: str) -> S3Error:
    """Return the error for a header or parameter that violates a rule, such as "must be a number"."""
    return S3Error("InvalidArgument", f"{name} {rule}", ArgumentName=name, ArgumentValue=value[:256])
