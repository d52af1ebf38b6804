"""
The query parameters and empty options that clients add to a request.

A read ignores unknown parameters, but no subresource: the client would take an object or a listing for the
answer. A write accepts only the harmless ones. Otherwise ``DELETE /bucket?unknown`` would delete the bucket.
"""

from collections.abc import Mapping

from callfs.web.query import is_label
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.semantics.representation import header_value

READ_METHODS = ("GET", "HEAD")

OBJECT_SUBRESOURCES = frozenset(
    """
    acl annotation attributes lambdaArn legal-hold part restore retention select tagging torrent uploadId uploads
    """.split()  # noqa: SIM905 (a list would take a line per name)
)
BUCKET_SUBRESOURCES = frozenset(
    """
    abac accelerate acl analytics cors default-storage-class delete encryption events intelligent-tiering inventory
    lifecycle list-type location logging max-directory-buckets metadataAnnotationTable metadataConfiguration
    metadataInventoryTable metadataJournalTable metadataTable metrics notification object-lock ownershipControls
    policy policyStatus publicAccessBlock replication replication-check replication-metrics replication-reset
    replication-reset-status requestPayment session tagging uploadId uploads versioning versions website Action
    """.split()  # noqa: SIM905
)
"""The parameters that select an operation of Amazon S3 or MinIO. Those of buckets also apply to the service."""

_ATTRIBUTES = frozenset(
    {"cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"}
)
_CHECKS = frozenset({"content-length", "content-md5"})
"""The headers that SDKs copy into the query of a presigned upload."""

_OPTIONAL_ON_READS = frozenset(
    """
    encoding-type fetch-owner max-buckets max-keys max-parts max-uploads part-number-marker partNumber versionId
    """.split()  # noqa: SIM905
)
_OPTIONAL_HEADERS = frozenset(
    f"x-amz-{name}"
    for name in """
    acl bucket-object-lock-enabled bypass-governance-retention checksum-algorithm checksum-type grant-full-control
    grant-read grant-read-acp grant-write grant-write-acp metadata-directive object-ownership sdk-checksum-algorithm
    storage-class tagging-directive website-redirect-location
    """.split()  # noqa: SIM905
)
"""
The options that clients send empty if they are not configured. An empty condition, checksum, encryption key or
version to delete is a mistake instead, which must not remove a safeguard.
"""


def without_empty_options(
    method: str, headers: Mapping[str, str], query: Mapping[str, str]
) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return the headers and the query without the options whose empty value means that they are not set."""
    optional = _OPTIONAL_ON_READS if method in READ_METHODS else ()
    return (
        {name: value for name, value in headers.items() if value or name not in _OPTIONAL_HEADERS},
        {name: value for name, value in query.items() if value or name not in optional},
    )


def is_harmless(name: str, is_form: bool = False) -> bool:
    """Return whether a parameter cannot make a write mean another operation. A form's URL has no headers."""
    name = name.lower()
    is_header = name in _ATTRIBUTES or name in _CHECKS
    return is_label(name) or name.startswith("response-") or (is_header and not is_form)


def with_copied_headers(headers: Mapping[str, str], query: Mapping[str, str], is_signed: bool) -> Mapping[str, str]:
    """
    Return the headers of an upload with those in its query.

    :param is_signed: whether the URL's signature covers the query, whose attributes then override the headers.
    """
    merged = dict(headers)
    for parameter, text in query.items():
        name, value = parameter.lower(), header_value(text)
        if is_signed and name in _ATTRIBUTES:
            merged[name] = value
        elif name in _ATTRIBUTES or name == "content-md5":
            merged.setdefault(name, value)
        if name in _CHECKS and merged.get(name) != value:
            raise invalid_argument(parameter, text, "has different values in the query and in the headers")
    return merged


def refusal(method: str, target: str, name: str, value: str) -> S3Error:
    """Return the error for a parameter that a request to a service, bucket or object must not have."""
    if name == "partNumber":
        return invalid_argument(name, value, "needs an uploadId")
    if name == "events":
        feature = "MinIO's event stream; use 'callfs watch' or a webhook"
    else:
        feature = f"{method} with the parameter {name[:64]!r} for this {target}"
    return not_implemented(feature)
