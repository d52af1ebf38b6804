"""
Classifies S3 errors by code: whether to retry, and what the operator should do.

The codes are from "Error responses" in the Amazon S3 API Reference. Those that start with ``X`` are specific to
MinIO.
"""

import enum
from collections.abc import Mapping

from callfs.backends.s3.settings import S3Settings

TRANSIENT_STATUSES = frozenset({408, 429, 500, 502, 503, 504})
TRANSIENT_CODES = frozenset(
    {
        "BadDigest",  # the data was corrupted in transit, and a retry sends it again
        "BandwidthLimitExceeded",
        "InvalidDigest",  # Garage's equivalent of BadDigest
        "ConditionalRequestConflict",
        "IncompleteBody",
        "InternalError",
        "OperationAborted",
        "RequestLimitExceeded",
        "RequestThrottled",
        "RequestThrottledException",
        "RequestTimeout",
        "RequestTimeoutException",
        "ServiceUnavailable",
        "SlowDown",
        "Throttling",
        "ThrottlingException",
        "TooManyRequests",
        "TooManyRequestsException",
        "XAmzContentChecksumMismatch",
        "XAmzContentSHA256Mismatch",
        "XMinioServerNotInitialized",
    }
)


class Cause(enum.Enum):
    """The cause of an error that an operator can fix."""

    BUCKET = "bucket"
    ACCESS_KEY = "access_key"
    SECRET_KEY = "secret_key"  # noqa: S105 - not a secret
    EXPIRED = "expired"
    CLOCK = "clock"
    DENIED = "denied"
    FULL = "full"
    REGION = "region"
    ACL = "acl"
    ENCRYPTION = "encryption"
    UNSUPPORTED = "unsupported"
    ARCHIVED = "archived"


CAUSES: Mapping[str, Cause] = {
    "NoSuchBucket": Cause.BUCKET,
    "InvalidBucketName": Cause.BUCKET,
    "InvalidAccessKeyId": Cause.ACCESS_KEY,
    "XAdminUserNotFound": Cause.ACCESS_KEY,
    "SignatureDoesNotMatch": Cause.SECRET_KEY,
    "ExpiredToken": Cause.EXPIRED,
    "InvalidToken": Cause.EXPIRED,
    "TokenRefreshRequired": Cause.EXPIRED,
    "RequestTimeTooSkewed": Cause.CLOCK,
    "RequestExpired": Cause.CLOCK,
    "AccessDenied": Cause.DENIED,
    "AllAccessDisabled": Cause.DENIED,
    "AccountProblem": Cause.DENIED,
    "InvalidPayer": Cause.DENIED,
    "NotSignedUp": Cause.DENIED,
    "Forbidden": Cause.DENIED,
    "QuotaExceeded": Cause.FULL,
    "InsufficientStorage": Cause.FULL,
    "InsufficientCapacity": Cause.FULL,
    "StorageQuotaExceeded": Cause.FULL,
    "ServiceQuotaExceeded": Cause.FULL,
    "XMinioStorageFull": Cause.FULL,
    "XMinioAdminBucketQuotaExceeded": Cause.FULL,
    "PermanentRedirect": Cause.REGION,
    "TemporaryRedirect": Cause.REGION,
    "Redirect": Cause.REGION,
    "AuthorizationHeaderMalformed": Cause.REGION,
    "IllegalLocationConstraintException": Cause.REGION,
    "InvalidRegion": Cause.REGION,
    "AccessControlListNotSupported": Cause.ACL,
    "InvalidEncryptionAlgorithmError": Cause.ENCRYPTION,
    "NotImplemented": Cause.UNSUPPORTED,
    "InvalidObjectState": Cause.ARCHIVED,
}

ARCHIVE_CLASSES = frozenset({"GLACIER", "DEEP_ARCHIVE"})
"""The storage classes whose objects must be restored before a read."""

_STATUS_CODES: Mapping[int, str] = {
    301: "PermanentRedirect",
    307: "TemporaryRedirect",
    403: "Forbidden",
    404: "NotFound",
    412: "PreconditionFailed",
    416: "InvalidRange",
    501: "NotImplemented",
    507: "InsufficientStorage",
}

_KEYS_SOURCE = (
    "or, if no keys are configured, the credentials in the AWS credential chain (environment, profile, instance "
    "role)"
)

ADVICE: Mapping[Cause, str] = {
    Cause.BUCKET: (
        "The bucket {bucket} doesn't exist on that server. Create it, or correct backend.s3_bucket_name, "
        "backend.s3_endpoint and backend.s3_region."
    ),
    Cause.ACCESS_KEY: f"The server does not know the access key. Correct backend.s3_access_key, {_KEYS_SOURCE}.",
    Cause.SECRET_KEY: (
        f"The secret key does not match the access key. Correct backend.s3_secret_key, {_KEYS_SOURCE}."
    ),
    Cause.EXPIRED: (
        "The temporary credentials have expired, and the AWS credential chain has no newer ones. Renew them at "
        "their source."
    ),
    Cause.CLOCK: (
        "This machine's clock and the server's are too far apart{skew}. Synchronize the clock, for example with "
        "systemd-timesyncd or chrony."
    ),
    Cause.DENIED: (
        "These credentials are not authorized for this operation ({operation}). Grant the permissions that the "
        "operator's guide lists under 'Store content in S3': s3:ListBucket, s3:ListBucketMultipartUploads, "
        "s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload, s3:ListMultipartUploadParts, "
        "s3:PutObjectAcl if backend.s3_acl is set, and the use of the KMS key if there is one. Some servers, such "
        "as Garage, also return this error for an unknown access key or a wrong secret key."
    ),
    Cause.FULL: "The server is out of space, or a quota is exhausted. Free up space, or raise the quota.",
    Cause.REGION: "The bucket is in another region{region}. Set backend.s3_region to it.",
    Cause.ACL: 'The bucket does not support access control lists. Set backend.s3_acl to "" (empty).',
    Cause.ENCRYPTION: (
        "The requested encryption can't be used. Check backend.s3_kms_key_id, that the key is enabled and in the "
        "bucket's region, and that these credentials may use it."
    ),
    Cause.UNSUPPORTED: (
        "The server does not support a requested feature. If it has no server-side encryption (MinIO without a "
        'KMS), set backend.s3_server_side_encryption to "" (empty).'
    ),
    Cause.ARCHIVED: (
        "An object is archived. Remove the bucket's rule that archives objects, restore them, and copy each onto "
        "itself with the storage class STANDARD."
    ),
}


_UNTRUSTED_ADVICE = (
    "Its TLS certificate could not be verified. Correct backend.s3_endpoint. If the certificate is signed by a "
    "private CA, add the CA to the system's trust store, or set the environment variable SSL_CERT_FILE to its "
    "file."
)


_NON_S3_ADVICE = (
    "Something other than S3 is responding at this endpoint. If there is a proxy in front of S3, check why it "
    "can't reach S3. Otherwise, correct backend.s3_endpoint: the address, the port, and http or https."
)


class S3Fault(Exception):
    """
    The base class for failed S3 requests.

    :ivar is_transient: whether a retry may succeed.
    """

    is_transient = True


class S3Unreachable(S3Fault):
    """The response is missing or incomplete, so it is unknown whether the request was executed."""


class IncompleteListing(S3Unreachable):
    """A listing is truncated, and its continuation is missing or repeats an earlier one."""

    def __init__(self, operation: str) -> None:
        super().__init__(f"{operation}: the listing is incomplete, because the server does not send its next page")


class ForeignReply(S3Unreachable):
    """
    Something other than S3 responded, such as a proxy that cannot reach it.

    :param text: the text of the response.
    """

    def __init__(self, operation: str, status: int, text: str, is_transient: bool = True) -> None:
        self.is_transient = is_transient
        super().__init__(f"{operation}: non-S3 response with status {status}: {text or 'an empty page'}")


class S3Closed(S3Unreachable):
    """The backend was closed during the request."""

    def __init__(self) -> None:
        super().__init__("this node is stopping")


class S3ReadOnly(S3Fault):
    """The request was not sent, because it would change the bucket."""

    is_transient = False

    def __init__(self) -> None:
        super().__init__("This server is a trial, which changes nothing in the bucket.")


class S3Untrusted(S3Fault):
    """The server's TLS certificate could not be verified."""

    is_transient = False


class S3NoCredentials(S3Fault):
    """No credentials are currently available. The message is intended for the operator."""


class S3Refusal(S3Fault):
    """
    S3 responded to a request with an error.

    :param code: the S3 error code. If empty, it is derived from the status.
    :param region: the bucket's region, if S3 reported it.
    :param skew_seconds: how far this machine's clock is ahead of the server's.
    :param retry_after_seconds: the retry delay that the server requested.
    :param storage_class: the class of an archived object, if S3 reported it.
    """

    def __init__(
        self,
        operation: str,
        status: int,
        code: str = "",
        message: str = "",
        region: str = "",
        skew_seconds: float = 0.0,
        retry_after_seconds: float = 0.0,
        storage_class: str = "",
    ) -> None:
        self.operation = operation
        self.status = status
        self.code = code or _STATUS_CODES.get(status, f"HTTP{status}")
        self.region = region
        self.skew_seconds = skew_seconds
        self.retry_after_seconds = retry_after_seconds
        self.storage_class = storage_class
        self.message = message
        super().__init__(f"{operation}: {status} {self.code}" + (f": {message}" if message else ""))

    @property
    def cause(self) -> Cause | None:
        """The cause if it is a known one that the operator can fix, or ``None`` otherwise."""
        if self.code.startswith(("KMS.", "kms:")):
            return Cause.ENCRYPTION
        if self.code == "AuthorizationHeaderMalformed" and not self.region:
            return Cause.ACCESS_KEY
        return CAUSES.get(self.code, Cause.FULL if self.status == 507 else None)

    @property
    def is_transient(self) -> bool:  # type: ignore[override]
        """Whether a retry may succeed."""
        if self.code in TRANSIENT_CODES:
            return True
        return self.status in TRANSIENT_STATUSES and self.cause is None

    @property
    def is_missing(self) -> bool:
        """Whether S3 reported that the object does not exist. A bare 404 status could come from a proxy."""
        return self.code == "NoSuchKey"


def advice(error: S3Fault, settings: S3Settings) -> str:
    """Return a message for the operator with the location, the problem, the fix and S3's own error text."""
    where = f"The S3 tier ({settings.location}) can't be used."
    if isinstance(error, S3NoCredentials | S3ReadOnly):
        return f"{where} {error}"
    if isinstance(error, S3Untrusted):
        return f"{where} {_UNTRUSTED_ADVICE} [{error}]"
    if isinstance(error, ForeignReply):
        return f"{where} {_NON_S3_ADVICE} [{error}]"
    if isinstance(error, S3Refusal) and error.cause is not None:
        text = ADVICE[error.cause].format(
            bucket=settings.bucket,
            operation=error.operation,
            region=f": {error.region}" if error.region else "",
            skew=f" ({error.skew_seconds:+.0f} s)" if error.skew_seconds else "",
        )
        return f"{where} {text} [{error}]"
    return (
        f"{where} {'It rejected the request' if isinstance(error, S3Refusal) else 'It is not responding'} [{error}]"
    )
