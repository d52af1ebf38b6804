"""ListObjects and ListObjectsV2, and the parameters and elements that all listings share."""

import base64
import re
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from callfs.errors import PermissionDenied
from callfs.fs.buckets.pages import KeyPage, KeyRange
from callfs.metadata import user_attributes
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.buckets.times import object_time
from callfs.model import Inode
from callfs.permissions import is_in_scope
from callfs.publishing import LISTER, may_list
from callfs.web.compression import compress_listing
from callfs.web.messages import Response
from callfs.web.s3.acl import owner_element
from callfs.web.s3.attributes import last_modified, metadata_of, object_headers
from callfs.web.s3.checksums import checksum_of
from callfs.web.s3.errors import invalid_argument
from callfs.web.s3.keys import refuse_parent_segment
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Xml, element, escape, timestamp, xml_response
from callfs.web.semantics import representation

OPERATIONS = Operations()

MAX_PAGE_SIZE = 1000
RANGE_PARAMETERS = ("prefix", "delimiter", "encoding-type")

Encode = Callable[[str], str]
"""A function that encodes a key, or a part of one, as the client has asked."""

_NEEDS_ENCODING = re.compile("[%+\x00-\x08\x0b-\x1f\ufffe\uffff]")
_LISTED_HEADERS = ("Content-Type", *representation.STORED_HEADERS)
_cached_owner = lru_cache(256)(owner_element)


def key_range(request: S3Request, marker: str, limit_name: str = "max-keys") -> KeyRange:
    """Return the range that a listing request asks for."""
    prefix = request.query.get("prefix", "")
    refuse_parent_segment(prefix.rpartition("/")[0])  # the last part may be the start of a longer name
    return KeyRange(
        prefix=prefix,
        delimiter=request.query.get("delimiter", ""),
        marker=marker,
        limit=min(request.number(limit_name, MAX_PAGE_SIZE), MAX_PAGE_SIZE),
    )


def encoder(request: S3Request) -> Encode:
    """Return the function that applies the request's ``encoding-type``."""
    name = request.query.get("encoding-type")
    if name not in (None, "url"):
        raise invalid_argument("encoding-type", name or "", "must be url")
    return str if name is None else partial(quote, safe="/")


def range_elements(request: S3Request, page: KeyPage[Any], encode: Encode) -> Xml:
    """Return the elements that repeat :data:`RANGE_PARAMETERS`, and ``IsTruncated``."""
    query = request.query
    prefix = query.get("prefix", "")
    # boto3 decodes this element only in version 2, so others get it as it is if decoding would not change it.
    is_plain = "list-type" not in query and _NEEDS_ENCODING.search(prefix) is None
    return Xml(
        element("Prefix", prefix if is_plain else encode(prefix))
        + element("Delimiter", encode(query.get("delimiter", "")) or None)
        + element("EncodingType", query.get("encoding-type"))
        + element("IsTruncated", page.is_truncated)
    )


def common_prefixes(page: KeyPage[Any], encode: Encode) -> Xml:
    """Return the elements for the common prefixes of a page."""
    return Xml("".join(element("CommonPrefixes", element("Prefix", encode(each))) for each in page.common_prefixes))


def object_elements(inode: Inode, with_owner: bool, with_metadata: bool, is_exact: bool = False) -> Xml:
    """
    Return the elements that describe a listed object or version, apart from its key.

    :param is_exact: whether the time has milliseconds, as in MinIO's listings.
    """
    # mc takes a copy with a rounded time for older than a source from the same second.
    modified_at = object_time(inode) if is_exact else last_modified(inode)
    # This runs a thousand times per page, so it does not build each element separately.
    text = (
        f"<LastModified>{timestamp(modified_at)}</LastModified>"
        f"<ETag>&quot;{escape(etag_of(inode)[1:-1])}&quot;</ETag>"
        f"<Size>{inode.size}</Size><StorageClass>STANDARD</StorageClass>"
    )
    if (checksum := checksum_of(inode)) is not None:
        text += f"<ChecksumAlgorithm>{checksum.algorithm}</ChecksumAlgorithm>"
        text += f"<ChecksumType>{checksum.type}</ChecksumType>"
    if with_metadata:
        text += _metadata_elements(inode)
    return Xml(text + _cached_owner(inode.owner) if with_owner else text)


def wants_metadata(request: S3Request) -> bool:
    """Return whether a listing includes headers and tags. Visitors may list more than they read."""
    return request.query.get("metadata") == "true" and not request.is_anonymous


def _metadata_elements(inode: Inode) -> Xml:
    """Return an object's headers and tags in MinIO's form, which ``mc mirror --preserve`` compares and copies."""
    described = object_headers(inode)
    found = {
        name.lower(): representation.header_text(described[name]) for name in _LISTED_HEADERS if name in described
    }
    for key, value in metadata_of(inode, last_modified(inode)).items():
        found["-".join(word.capitalize() for word in f"x-amz-meta-{key}".split("-"))] = value
    tags = user_attributes.encode_tags(user_attributes.tags_in(inode.headers))
    children = (element(name, value) for name, value in found.items())
    return Xml(element("UserMetadata", *children) + element("UserTags", tags or None))


async def _read(request: S3Request, marker: str) -> tuple[S3Request, KeyPage[Inode]]:
    """Return a page, and the request as it was served: anonymously, if only the bucket's publication allows it."""
    keys, buckets = key_range(request, marker), request.fs.buckets
    bucket = await buckets.find(request.principal, request.bucket_path)
    is_public = may_list(bucket, keys.prefix) and is_in_scope(request.principal, bucket.path)
    if not (is_public and request.is_anonymous):
        try:
            return request, await buckets.keys.page(request.principal, bucket.path, keys)
        except PermissionDenied:
            if not is_public:
                raise
    return replace(request, principal=LISTER), await buckets.keys.page(LISTER, bucket.path, keys)


def _result(request: S3Request, page: KeyPage[Inode], encode: Encode, with_owner: bool, *paging: Xml) -> Response:
    with_owner = with_owner and not request.is_anonymous
    with_metadata = wants_metadata(request)
    is_exact = request.headers.get("user-agent", "").startswith("MinIO ")
    contents = [
        f"<Contents><Key>{escape(encode(key))}</Key>"
        f"{object_elements(inode, with_owner, with_metadata, is_exact)}</Contents>"
        for key, inode in page.entries
    ]
    response = xml_response(
        "ListBucketResult",
        element("Name", request.bucket),
        *paging,
        element("MaxKeys", request.number("max-keys", MAX_PAGE_SIZE)),
        range_elements(request, page, encode),
        Xml("".join(contents)),
        common_prefixes(page, encode),
        headers={"x-amz-bucket-region": request.services.settings.region},
    )
    return compress_listing(request.headers, response)


@OPERATIONS.add("ListObjects", "GET", BUCKET, parameters=(*RANGE_PARAMETERS, "marker", "max-keys"), anonymous=True)
async def list_objects(request: S3Request) -> Response:
    """List a page of keys. Without a delimiter, the client continues from the last key."""
    encode, marker = encoder(request), request.query.get("marker", "")
    request, page = await _read(request, marker)
    next_marker = encode(page.last) if page.is_truncated and request.query.get("delimiter") else None
    return _result(
        request, page, encode, True, element("Marker", encode(marker)), element("NextMarker", next_marker)
    )


@OPERATIONS.add(
    "ListObjectsV2",
    "GET",
    BUCKET,
    "list-type",
    parameters=(*RANGE_PARAMETERS, "continuation-token", "fetch-owner", "max-keys", "start-after"),
    anonymous=True,
)
async def list_objects_v2(request: S3Request) -> Response:
    """List a page of keys. The continuation token is the last entry in Base64."""
    query, encode = request.query, encoder(request)
    if query["list-type"] != "2":
        raise invalid_argument("list-type", query["list-type"], "must be 2")
    if (fetch_owner := query.get("fetch-owner", "false").lower()) not in ("true", "false"):
        raise invalid_argument("fetch-owner", fetch_owner, "must be true or false")
    token, start_after = query.get("continuation-token"), query.get("start-after")
    request, page = await _read(request, _marker_in(token) if token else start_after or "")
    next_token = base64.urlsafe_b64encode(page.last.encode()).decode() if page.is_truncated else None
    return _result(
        request,
        page,
        encode,
        fetch_owner == "true",
        element("StartAfter", start_after and encode(start_after)),
        element("ContinuationToken", token),
        element("NextContinuationToken", next_token),
        element("KeyCount", len(page.entries) + len(page.common_prefixes)),
    )


def _marker_in(token: str) -> str:
    try:
        return base64.b64decode(token, altchars="-_", validate=True).decode()
    except ValueError:
        raise invalid_argument("continuation-token", token, "must come from an earlier response") from None
