"""The headers that describe an object: parsing them from a write, and formatting them for a read."""

import base64
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl

from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.metadata import user_attributes
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.buckets.times import object_time
from callfs.metadata.system_attributes import METADATA_PREFIX
from callfs.model import DEFAULT_CONTENT_TYPE, IN_BUCKET, Inode, Preconditions
from callfs.web.s3 import acl, encryption, object_lock
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.request import S3Request
from callfs.web.semantics import conditional, representation
from callfs.web.semantics.dates import http_date, whole_seconds

STORED_HEADERS = (*representation.STORED_HEADERS, "Expires")
DIRECTORY_TYPE = "application/x-directory"
_STORED_NAMES = {name.lower(): name for name in STORED_HEADERS}
_READ_CONDITIONS = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")
_METADATA_PREFIX = "x-amz-meta-"
_MTIME = "mtime"
_STORAGE_CLASSES = ("STANDARD", "REDUCED_REDUNDANCY")
"""The accepted values of the header. Every object is stored and reported as STANDARD, which promises more."""
_ENCRYPTION = ("", "-aws-kms-key-id", "-bucket-key-enabled", "-context")
_CUSTOMER_KEY = ("-customer-algorithm", "-customer-key", "-customer-key-md5")
_UNSUPPORTED = frozenset(
    {
        *(f"x-amz-server-side-encryption{suffix}" for suffix in (*_ENCRYPTION, *_CUSTOMER_KEY)),
        *(f"x-amz-copy-source-server-side-encryption{suffix}" for suffix in _CUSTOMER_KEY),
        *(f"x-amz-object-lock-event-hold{suffix}" for suffix in ("", "-duration-days", "-duration-years")),
        *("x-amz-mfa", "x-amz-rename-source", "x-amz-website-redirect-location", "x-amz-write-offset-bytes"),
    }
)


class ObjectAttributes(NamedTuple):
    """The content type and the stored headers of a new object."""

    content_type: str | None
    headers: dict[str, str]


def check_supported(headers: Mapping[str, str], operation: str) -> None:
    """Refuse the headers of features that CallFS lacks, or that the named operation does."""
    if not _UNSUPPORTED.isdisjoint(headers):
        for name in sorted(_UNSUPPORTED.intersection(headers)):
            if name == encryption.HEADER:
                if operation not in encryption.WRITES:
                    raise not_implemented(f"the header {name} for this operation")
            elif not (name.endswith("-bucket-key-enabled") and headers[name].lower() == "false"):
                raise not_implemented(f"the header {name}")


async def attributes_from(request: S3Request, path: str, headers: Mapping[str, str]) -> ObjectAttributes:
    """Return the attributes for the object at ``path``, from request headers or the fields of a form."""
    stored, metadata, content_type, has_acl = {}, {}, None, False
    for name, value in headers.items():
        if name.startswith(_METADATA_PREFIX):
            if name == "x-amz-meta-snowball-auto-extract" and value.lower() == "true":
                raise not_implemented("MinIO's snowball uploads; upload the archive's members one by one")
            metadata[name[len(_METADATA_PREFIX) :]] = as_ascii(value)
        elif name in _STORED_NAMES:
            stored[name] = _storable(name, _without_aws_chunked(value) if name == "content-encoding" else value)
        elif name == "content-type" and (content_type := representation.storable_content_type(value)) is None:
            stored[name] = _storable(name, value)  # Amazon accepts any text, but other front ends cannot serve it
            content_type = DEFAULT_CONTENT_TYPE if stored[name] else None  # it is declared, so the name has no say
        elif name == "x-amz-storage-class" and value not in _STORAGE_CLASSES:
            raise S3Error("InvalidStorageClass", "the storage class must be STANDARD or REDUCED_REDUNDANCY")
        elif name == "x-amz-acl" or name.startswith("x-amz-grant-"):
            has_acl = True
        elif name == "x-amz-tagging":
            stored |= tag_headers(_parse_tags(value))
    if metadata:
        stored |= _metadata_headers(metadata)
    stored |= await object_lock.lock_attributes(request, path, headers)
    if has_acl:
        stored |= await acl.requested_attributes(request, path, headers)
    return ObjectAttributes(content_type, {name: value for name, value in stored.items() if value})


def _storable(name: str, value: str) -> str:
    try:
        return representation.storable_header(name, value)
    except BadRequest as error:
        raise S3Error("InvalidArgument", error.message) from None


def _without_aws_chunked(value: str) -> str:
    if "aws-chunked" not in value.lower():
        return value
    return ",".join(coding for coding in value.split(",") if coding.strip().lower() != "aws-chunked")


def as_ascii(value: str) -> str:
    """Return a metadata value in the form in which Amazon returns it: other text is encoded as in RFC 2047."""
    if value.isascii() and value.isprintable():
        return value
    data = value.encode("latin-1")
    try:
        data.decode()
    except UnicodeDecodeError:
        data = value.encode()
    return f"=?UTF-8?B?{base64.b64encode(data).decode()}?="


def _metadata_headers(metadata: Mapping[str, str]) -> dict[str, str]:
    size = sum(map(len, (*metadata, *metadata.values())))
    is_too_large = len(metadata) > user_attributes.MAX_METADATA_KEYS or size > user_attributes.MAX_METADATA_BYTES
    try:
        return user_attributes.to_headers({}, metadata)
    except BadRequest as error:
        raise S3Error("MetadataTooLarge" if is_too_large else "InvalidArgument", error.message) from None


def _parse_tags(text: str) -> list[tuple[str, str]]:
    try:
        return parse_qsl(text.encode("latin-1").decode(), keep_blank_values=True, errors="strict")
    except ValueError:
        raise invalid_argument("x-amz-tagging", text, "must be URL query parameters in UTF-8") from None


def tag_headers(tags: list[tuple[str, str]]) -> dict[str, str]:
    """Validate the tags of an object, and return them as stored headers."""
    if len(dict(tags)) < len(tags):
        raise S3Error("InvalidTag", "a tag key is given twice")
    if any(key.startswith("aws:") for key, _ in tags):
        raise S3Error("InvalidTag", "tag keys that start with aws: are reserved")
    try:
        return user_attributes.to_headers(dict(tags), {})
    except BadRequest as error:
        raise S3Error("InvalidTag", error.message) from None


def last_modified(inode: Inode) -> int:
    """Return when an object's content got its key. Listings and headers must agree, so it has whole seconds."""
    return whole_seconds(object_time(inode))


def has_own_date(inode: Inode, modified_at: int) -> bool:
    """Return whether a file's mtime differs from its :func:`last_modified`, and no S3 client has stored another."""
    differs = whole_seconds(inode.mtime) != modified_at and not inode.is_directory
    return differs and METADATA_PREFIX + _MTIME not in (inode.headers or ())


def metadata_of(inode: Inode, modified_at: int) -> dict[str, str]:
    """Return an object's user metadata, including the file's own date in the form that rclone and s3fs read."""
    metadata = user_attributes.metadata_in(inode.headers)
    # With a fraction, rclone would transfer every file again that it has dated by a Last-Modified header.
    return metadata | {_MTIME: str(inode.mtime // 1_000_000)} if has_own_date(inode, modified_at) else metadata


def object_headers(inode: Inode) -> dict[str, str]:
    """Return the response headers that describe an object, apart from its version and its checksum."""
    stored, modified_at = inode.headers or {}, last_modified(inode)
    content_type = inode.content_type
    if content_type in (None, DEFAULT_CONTENT_TYPE):
        content_type = stored.get("content-type", DIRECTORY_TYPE if inode.is_directory else DEFAULT_CONTENT_TYPE)
    headers = {
        "Content-Type": content_type,
        "ETag": etag_of(inode),
        "Last-Modified": http_date(modified_at),
        "Accept-Ranges": "bytes",
    }
    headers |= {_STORED_NAMES[name]: value for name, value in stored.items() if name in _STORED_NAMES}
    headers |= {_METADATA_PREFIX + key: value for key, value in metadata_of(inode, modified_at).items()}
    headers |= encryption.headers_of(inode)
    if tags := user_attributes.tags_in(stored):
        headers["x-amz-tagging-count"] = str(len(tags))
    return headers


def entity_tags(text: str) -> tuple[str, ...]:
    """Parse a list of entity tags, which S3 clients may send without quotes."""
    return conditional.entity_tags(text) or tuple(f'"{tag.strip().strip(chr(34))}"' for tag in text.split(","))


def is_not_modified(headers: Mapping[str, str], inode: Inode, prefix: str = "") -> bool:
    """
    Evaluate the conditions of a read as REST does, but with the S3 entity tag.

    :param prefix: what precedes the names of the headers.
    :raises callfs.errors.PreconditionFailed: ``If-Match`` or ``If-Unmodified-Since`` is not met.
    """
    given = {name: headers[prefix + name] for name in _READ_CONDITIONS if prefix + name in headers}
    given |= {name: ", ".join(entity_tags(value)) for name, value in given.items() if name.endswith("match")}
    outcome = conditional.evaluate_read(given, etag_of(inode), last_modified(inode))
    return outcome is conditional.ReadOutcome.NOT_MODIFIED


def write_conditions(headers: Mapping[str, str]) -> Preconditions:
    """Return the preconditions of a write."""
    refuse_conditions(headers, "if-unmodified-since")
    conditions = IN_BUCKET
    if "if-match" in headers:
        conditions = replace(conditions, if_match=entity_tags(headers["if-match"]))
    if "if-none-match" in headers:
        conditions = replace(conditions, if_none_match=entity_tags(headers["if-none-match"]))
    return conditions


def refuse_conditions(headers: Mapping[str, str], *names: str) -> None:
    """Refuse conditions that an operation cannot evaluate, because it would otherwise be unconditional."""
    for name in names:
        if name in headers:
            raise not_implemented(f"the header {name} for this operation")
