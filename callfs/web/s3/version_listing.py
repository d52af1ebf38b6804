"""ListObjectVersions."""

from callfs.fs.buckets.version_listing import Entry
from callfs.web.compression import compress_listing
from callfs.web.messages import Response
from callfs.web.s3 import listing
from callfs.web.s3.acl import owner_element
from callfs.web.s3.errors import invalid_argument
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.versioning import check_version_id
from callfs.web.s3.xml import Xml, element, timestamp, xml_response
from callfs.web.semantics.dates import whole_seconds

OPERATIONS = Operations()

_PARAMETERS = (*listing.RANGE_PARAMETERS, "key-marker", "max-keys", "version-id-marker")


@OPERATIONS.add("ListObjectVersions", "GET", BUCKET, "versions", parameters=_PARAMETERS)
async def list_object_versions(request: S3Request) -> Response:
    """List a page of versions and delete markers, by key and then newest first."""
    encode, buckets = listing.encoder(request), request.fs.buckets
    marker, after_id = request.query.get("key-marker", ""), request.query.get("version-id-marker") or None
    if after_id is not None and not marker:
        raise invalid_argument("version-id-marker", after_id, "needs a key-marker")
    if after_id is not None:
        check_version_id(after_id, "version-id-marker")
    bucket = await buckets.find(request.principal, request.bucket_path)
    page = await buckets.versions.page(request.principal, bucket, listing.key_range(request, marker), after_id)
    last = page.last_entry if page.is_truncated else None
    response = xml_response(
        "ListVersionsResult",
        element("Name", request.bucket),
        element("KeyMarker", encode(marker)),
        element("VersionIdMarker", after_id or ""),
        element("NextKeyMarker", encode(page.last) if page.is_truncated else None),
        element("NextVersionIdMarker", None if last is None else last.id),
        element("MaxKeys", request.number("max-keys", listing.MAX_PAGE_SIZE)),
        listing.range_elements(request, page, encode),
        *(_entry_element(encode(key), entry, listing.wants_metadata(request)) for key, entry in page.entries),
        listing.common_prefixes(page, encode),
    )
    return compress_listing(request.headers, response)


def _entry_element(key: str, entry: Entry, with_metadata: bool) -> Xml:
    named = element("Key", key), element("VersionId", entry.id), element("IsLatest", entry.is_latest)
    if entry.inode is not None:
        with_metadata &= entry.record is None  # the record of a noncurrent version has none
        return element("Version", *named, listing.object_elements(entry.inode, True, with_metadata))
    assert entry.record is not None
    modified = element("LastModified", timestamp(whole_seconds(entry.record.at)))
    return element("DeleteMarker", *named, modified, owner_element(entry.record.owner))
