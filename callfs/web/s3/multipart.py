"""The operations of multipart uploads."""

import dataclasses
import re
from collections.abc import Sequence
from contextlib import aclosing, closing
from urllib.parse import quote

from msgspec.structs import replace

from callfs.errors import CallFSError
from callfs.fs.buckets.parts import MultipartUpload
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.buckets.multipart import MAX_PARTS, UploadState, no_such_upload, part_number
from callfs.metadata.buckets.objects import etag_of
from callfs.model import IN_BUCKET, ByteRange, Inode
from callfs.runtime.unwinding import repeat_after_wait
from callfs.web import write_options
from callfs.web.messages import Response
from callfs.web.s3 import checksums, completion, copies, encryption, keys, lifecycle, listing, versioning
from callfs.web.s3.acl import owner_element
from callfs.web.s3.attributes import attributes_from, last_modified, refuse_conditions, write_conditions
from callfs.web.s3.checksums import checksum_of
from callfs.web.s3.content import MAX_PUT_BYTES, DeclaredDigests, Digests, read_xml, receive
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.keep_alive import respond_when_done
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Xml, element, timestamp, xml_response

OPERATIONS = Operations()

_MAX_LIST_BYTES = 4 * 1024**2
_MAX_LIST_ELEMENTS = 5 * MAX_PARTS
_COPY_RANGE = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")


def _path(request: S3Request) -> str:
    """Return the path of the object of an existing upload."""
    path = keys.path_of(request.bucket, request.key)
    if path is None or request.key.endswith("/"):
        raise no_such_upload()
    return path


async def _resume(request: S3Request) -> MultipartUpload:
    return await request.fs.buckets.multipart.resume(request.principal, _path(request), request.query["uploadId"])


@OPERATIONS.add("CreateMultipartUpload", "POST", OBJECT, "uploads")
async def create_multipart_upload(request: S3Request) -> Response:
    """Begin an upload, and store the attributes that its object will get."""
    path = keys.path_for_writing(request.bucket, request.key)
    if request.key.endswith("/"):
        raise S3Error("InvalidArgument", "a key that ends with a slash is a directory, and cannot have content")
    write_options.S3_WITHOUT_BODY.parse(request.headers)
    refuse_conditions(request.headers, "if-match", "if-none-match", "if-unmodified-since")
    algorithm, kind = completion.checksum_options(request.headers)
    content_type, headers = await attributes_from(request, path, request.headers)
    state = UploadState(content_type, headers, algorithm, kind, must_encrypt=await encryption.is_requested(request))
    expiry_seconds = request.services.settings.upload_expiry_seconds
    upload = await request.fs.buckets.multipart.begin(request.principal, path, state, expiry_seconds)
    described = {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind} if algorithm and kind else {}
    return xml_response(
        "InitiateMultipartUploadResult",
        element("Bucket", request.bucket),
        element("Key", request.key),
        element("UploadId", upload.id),
        headers=described | {encryption.HEADER: encryption.AES256} if state.must_encrypt else described,
    )


def _part_number(request: S3Request) -> int:
    if "partNumber" not in request.query:
        raise invalid_argument("partNumber", "", "is required")
    return request.number("partNumber", 1, 1, MAX_PARTS)


async def _put_part(
    request: S3Request, upload: MultipartUpload, number: int, spec: WriteSpec, source: Source
) -> Inode:
    settings = request.services.settings
    if await encryption.is_requested(request):
        spec = replace(spec, must_encrypt=True)
    return await request.fs.buckets.multipart.put_part(
        request.principal, upload, number, spec, source, settings.max_upload_bytes, settings.upload_expiry_seconds
    )


@OPERATIONS.add("UploadPart", "PUT", OBJECT, "uploadId", parameters=["partNumber"])
async def upload_part(request: S3Request) -> Response:
    """Store the body as a part. The upload's checksum is computed even if the request has none."""
    number, upload = _part_number(request), await _resume(request)
    algorithm = upload.state.checksum_algorithm
    digests = DeclaredDigests(request.headers, request.payload, algorithm)
    if algorithm is not None and digests.declared not in (None, algorithm):
        raise S3Error(
            "InvalidRequest", f"the upload needs {algorithm} checksums, but the part has {digests.declared}"
        )
    # Content-Range may locate the part in its object. Any other range marks a fragment of the part.
    start, least = write_options.range_start(request.headers), (number - 1) * completion.MIN_PART_BYTES
    if start is not None and (start < least or (number == 1 and start > 0)):
        raise S3Error("InvalidRequest", f"part {number} cannot start at byte {start}: send the whole part")
    spec = write_options.S3_OBJECT.parse({**request.headers, "content-range": ""})
    spec, source = await receive(request, digests, replace(spec, preconditions=IN_BUCKET))
    part = await _put_part(request, upload, number, spec, source)
    headers = {"ETag": etag_of(part), **encryption.headers_of(part)}
    if (checksum := checksum_of(part)) is not None:
        headers[checksums.header_name(checksum.algorithm)] = checksum.value
    return Response(headers=headers)


@OPERATIONS.add("UploadPartCopy", "PUT", OBJECT, "uploadId", parameters=["partNumber"], is_copy=True)
async def upload_part_copy(request: S3Request) -> Response:
    """Store an object, or a range of it, as a part."""
    write_options.S3_WITHOUT_BODY.parse({**request.headers, "content-range": ""})
    number, upload = _part_number(request), await _resume(request)
    return await respond_when_done(request, repeat_after_wait(lambda: _copy_part(request, upload, number)))


async def _copy_part(request: S3Request, upload: MultipartUpload, number: int) -> Response:
    name, source = await copies.open_source(request)
    with closing(source.reader):
        span, digests = _copy_range(request, source.inode.size), Digests(upload.state.checksum_algorithm)
        async with aclosing(source.chunks(span)) as chunks:
            content = Source(
                digests.hashed(chunks, request.services.jobs), MAX_PUT_BYTES, span.length, digests.attributes
            )
            spec = WriteSpec(mode=await copies.mode_of_copy(request, name, source.inode, upload.path))
            part = await _put_part(request, upload, number, spec, content)
    headers = copies.source_headers(name, source.inode) | encryption.headers_of(part)
    return xml_response("CopyPartResult", _part_elements(part), headers=headers)


def _copy_range(request: S3Request, size: int) -> ByteRange:
    text = request.headers.get("x-amz-copy-source-range")
    if text is None:
        return ByteRange(0, size)
    match = _COPY_RANGE.fullmatch(text)
    if match is None or int(match[1]) > int(match[2]):
        raise invalid_argument("x-amz-copy-source-range", text, "must have the form bytes=first-last")
    if int(match[2]) >= size:
        raise S3Error("InvalidRange", f"the range exceeds the source, which has {size} bytes", status=400)
    return ByteRange(int(match[1]), int(match[2]) + 1)


def _part_elements(part: Inode) -> Xml:
    checksum = checksum_of(part)
    return Xml(
        element("LastModified", timestamp(last_modified(part)))
        + element("ETag", etag_of(part))
        + ("" if checksum is None else element("Checksum" + checksum.algorithm, checksum.value))
    )


@OPERATIONS.add("CompleteMultipartUpload", "POST", OBJECT, "uploadId")
async def complete_multipart_upload(request: S3Request) -> Response:
    """Join the listed parts into the object."""
    write_options.S3_WITHOUT_BODY.parse(request.headers)
    try:
        await _resume(request)
    except CallFSError:
        if await _earlier_result(request) is None:
            raise
    root = await read_xml(
        request,
        "CompleteMultipartUpload",
        max_bytes=_MAX_LIST_BYTES,
        max_elements=_MAX_LIST_ELEMENTS,
        has_checksum=False,  # a checksum header describes the object
    )
    return await respond_when_done(request, _complete(request, completion.parse_parts(root)), outlives_client=True)


async def _earlier_result(request: S3Request) -> Inode | None:
    return await request.fs.buckets.multipart.result(request.principal, _path(request), request.query["uploadId"])


async def _complete(request: S3Request, listed: Sequence[completion.ListedPart]) -> Response:
    uploads, principal = request.fs.buckets.multipart, request.principal
    must_encrypt = await encryption.is_requested(request)
    try:
        upload = await _resume(request)
        parts = completion.select_parts(listed, await uploads.parts(upload), upload.state)
        attributes = completion.object_attributes(listed, parts, upload.state, request.headers)
        conditions = write_conditions(request.headers)
        inode = await uploads.complete(principal, upload, parts, attributes, conditions, must_encrypt)
    except CallFSError:
        # An earlier or concurrent request with the same parts may have succeeded.
        result = await _earlier_result(request)
        if result is None or etag_of(result) != f'"{completion.joined_etag(listed)}"':
            raise
        inode = result
    origin = f"{'https' if request.secure else 'http'}://{request.host}"
    checksum, expiration = checksum_of(inode), await lifecycle.expiration_headers(request, inode)
    return xml_response(
        "CompleteMultipartUploadResult",
        element("Location", origin + quote("/" + request.key if request.is_virtual_host else inode.path)),
        element("Bucket", request.bucket),
        element("Key", request.key),
        element("ETag", etag_of(inode)),
        checksum and checksum.elements(),
        headers=versioning.version_headers(inode) | encryption.headers_of(inode) | expiration,
    )


@OPERATIONS.add("AbortMultipartUpload", "DELETE", OBJECT, "uploadId")
async def abort_multipart_upload(request: S3Request) -> Response:
    """Remove an upload with its parts."""
    if "x-amz-if-match-initiated-time" in request.headers:
        raise not_implemented("x-amz-if-match-initiated-time")
    await request.fs.buckets.multipart.abort(request.principal, _path(request), request.query["uploadId"])
    return Response(status=204)


def _upload_elements(upload: MultipartUpload) -> Xml:
    state, user = upload.state, upload.item.owner
    return Xml(
        element("UploadId", upload.id)
        + owner_element(user, "Initiator")
        + owner_element(user)
        + element("StorageClass", "STANDARD")
        + element("ChecksumAlgorithm", state.checksum_algorithm)
        + element("ChecksumType", state.checksum_type)
    )


@OPERATIONS.add(
    "ListParts", "GET", OBJECT, "uploadId", parameters=["encoding-type", "max-parts", "part-number-marker"]
)
async def list_parts(request: S3Request) -> Response:
    """List a page of an upload's parts."""
    uploads, encode = request.fs.buckets.multipart, listing.encoder(request)
    limit = min(request.number("max-parts", listing.MAX_PAGE_SIZE), listing.MAX_PAGE_SIZE)
    marker = request.number("part-number-marker", 0)
    upload = await uploads.inspect(request.principal, _path(request), request.query["uploadId"])
    found = await uploads.parts(upload, marker, limit + 1) if limit else []
    page = found[:limit]
    return xml_response(
        "ListPartsResult",
        element("Bucket", request.bucket),
        element("Key", encode(request.key)),
        element("EncodingType", request.query.get("encoding-type")),
        _upload_elements(upload),
        element("PartNumberMarker", marker),
        element("NextPartNumberMarker", part_number(page[-1]) if page else 0),
        element("MaxParts", limit),
        element("IsTruncated", len(found) > limit),
        *(
            element(
                "Part", element("PartNumber", part_number(part)), _part_elements(part), element("Size", part.size)
            )
            for part in page
        ),
    )


@OPERATIONS.add(
    "ListMultipartUploads",
    "GET",
    BUCKET,
    "uploads",
    parameters=(*listing.RANGE_PARAMETERS, "key-marker", "max-uploads", "upload-id-marker"),
)
async def list_multipart_uploads(request: S3Request) -> Response:
    """List a page of the uploads that the principal could abort."""
    buckets, encode = request.fs.buckets, listing.encoder(request)
    wanted = listing.key_range(request, request.query.get("key-marker", ""), "max-uploads")
    # Unlike its listings of objects, MinIO finds the uploads of a key with leading slashes.
    wanted = dataclasses.replace(wanted, prefix=keys.without_root(wanted.prefix))
    after_id = request.query.get("upload-id-marker", "") if wanted.marker else ""
    bucket = await buckets.find(request.principal, request.bucket_path)
    page = await buckets.multipart.page(request.principal, bucket, wanted, after_id or None)
    return xml_response(
        "ListMultipartUploadsResult",
        element("Bucket", request.bucket),
        element("KeyMarker", encode(wanted.marker)),
        element("UploadIdMarker", after_id),
        element("NextKeyMarker", encode(page.last)),
        element("NextUploadIdMarker", page.last_entry.id if page.last_entry else ""),
        element("MaxUploads", wanted.limit),
        listing.range_elements(request, page, encode),
        *(
            element(
                "Upload",
                element("Key", encode(key)),
                _upload_elements(upload),
                element("Initiated", timestamp(upload.item.created_at)),
            )
            for key, upload in page.entries
        ),
        listing.common_prefixes(page, encode),
    )
