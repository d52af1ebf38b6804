"""PutObject, GetObject, HeadObject and GetObjectAttributes."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from callfs.backends.interfaces import ContentReader
from callfs.errors import PermissionDenied, RangeNotSatisfiable
from callfs.fs.read import CheckCredentials
from callfs.fs.types import OpenFile
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.buckets.parts import part_sizes
from callfs.metadata.system_attributes import RETENTION
from callfs.metadata.user_attributes import encode_tags, tags_in
from callfs.model import ByteRange, Inode
from callfs.passive_types import is_passive
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.web import write_options
from callfs.web.messages import Audience, BlobBody, Policy, Response
from callfs.web.s3 import attributes, content, encryption, keys, lifecycle, versioning
from callfs.web.s3.checksums import checksum_of, part_checksums
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.lookup import find_object, open_object, stat_object
from callfs.web.s3.operations import OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Xml, element, xml_response
from callfs.web.semantics import conditional, ranges, representation
from callfs.web.semantics.dates import http_date

OPERATIONS = Operations()

OVERRIDES = {f"response-{name.lower()}": name for name in ("Content-Type", *attributes.STORED_HEADERS)}
_READ_PARAMETERS = ("versionId", "partNumber", *OVERRIDES)
_NOT_MODIFIED_HEADERS = ("ETag", "Last-Modified", "Cache-Control", "Expires", "x-amz-version-id")
_ATTRIBUTES = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")
_MAX_PARTS_PER_PAGE = 1000


@OPERATIONS.add("PutObject", "PUT", OBJECT)
async def put_object(request: S3Request) -> Response:
    """Store an object, or create a directory if the key ends with a slash."""
    path = keys.path_for_writing(request.bucket, request.key)
    spec = write_options.S3_OBJECT.parse(request.headers)
    if await encryption.is_requested(request):
        spec = replace(spec, must_encrypt=True)
    content_type, headers = await attributes.attributes_from(request, path, request.headers)
    conditions = attributes.write_conditions(request.headers)
    spec = replace(spec, preconditions=conditions, content_type=content_type, headers=headers)
    digests = content.DeclaredDigests(request.headers, request.payload)
    spec, source = await content.receive(request, digests, spec)
    if request.key.endswith("/"):
        async for _ in source.chunks():
            raise S3Error("InvalidRequest", "a key that ends with '/' is a directory, and cannot have content")
        inode = await put_directory(request, path, attributes.ObjectAttributes(content_type, headers))
    else:
        inode = (await request.session.write(path, spec, source)).inode
    checksum = digests.checksum
    described = {"ETag": etag_of(inode), **versioning.version_headers(inode), **encryption.headers_of(inode)}
    described |= await lifecycle.expiration_headers(request, inode)
    return Response(headers=described if checksum is None else described | checksum.headers())


async def put_directory(request: S3Request, path: str, given: attributes.ObjectAttributes) -> Inode:
    """Create the directory that stands for a key with a trailing slash."""
    if RETENTION in given.headers:
        raise S3Error("InvalidRequest", "a key that ends with '/' is a directory, and cannot be locked")
    is_default = given.content_type in (None, attributes.DIRECTORY_TYPE) or "content-type" in given.headers
    headers = given.headers if is_default else given.headers | {"content-type": given.content_type or ""}
    conditions = attributes.write_conditions(request.headers)
    return await request.fs.buckets.put_marker(request.principal, path, headers, conditions)


@OPERATIONS.add("GetObject", "GET", OBJECT, parameters=_READ_PARAMETERS, anonymous=True)
async def get_object(request: S3Request) -> Response:
    """Send an object, a range or a part."""
    opened = await open_object(request, admit=partial(_reserve_memory, request))
    try:
        return object_response(request, opened, await _extra_headers(request, opened.inode))
    except BaseException:
        opened.reader.close()
        raise


def object_response(request: S3Request, opened: OpenFile, extra: dict[str, str]) -> Response:
    """Return the response to GetObject, which takes ownership of the reader. Its headers include ``extra``."""
    inode, reader = opened.inode, opened.reader
    status, headers, part = _describe(request, inode, extra)
    if part.length and not isinstance(reader, ContentReader):
        return Response(
            status=status,
            headers=headers,
            body=BlobBody(reader, (part,)),
            policy=_policy(request, inode),
            audience=Audience.AS_STORED,
        )
    data = reader.content[part.start : part.end] if isinstance(reader, ContentReader) else b""
    reader.close()
    return Response(
        status=status, headers=headers, body=data, policy=_policy(request, inode), audience=Audience.AS_STORED
    )


async def _reserve_memory(request: S3Request, inode: Inode) -> CheckCredentials | None:
    _, _, part = _describe(request, inode, {})
    return await request.reserve_memory(request.fs.download_cost(inode)) if part.length > SMALL_BYTES else None


@OPERATIONS.add("HeadObject", "HEAD", OBJECT, parameters=_READ_PARAMETERS, anonymous=True)
async def head_object(request: S3Request) -> Response:
    """Send the headers that GetObject would."""
    inode = await stat_object(request)
    return head_response(request, inode, await _extra_headers(request, inode))


def head_response(request: S3Request, inode: Inode, extra: dict[str, str]) -> Response:
    """Return the response to HeadObject. Its headers include ``extra``."""
    status, headers, part = _describe(request, inode, extra)
    length = None if status == 304 else part.length
    return Response(
        status=status,
        headers=headers,
        content_length=length,
        policy=_policy(request, inode),
        audience=Audience.AS_STORED,
    )


async def _extra_headers(request: S3Request, inode: Inode) -> dict[str, str]:
    """Return the headers of a read that can take a further lookup."""
    extra = await lifecycle.expiration_headers(request, inode)
    if "x-amz-tagging-directive" in request.headers:
        extra |= await _tag_header(request)
    return extra


async def _tag_header(request: S3Request) -> dict[str, str]:
    """Return the tags in the header from which mc copies them, if GetObjectTagging would report them."""
    if request.headers["x-amz-tagging-directive"] == "ACCESS" and not request.is_anonymous:
        with suppress(PermissionDenied, S3Error):  # the object is only public
            if tags := tags_in((await find_object(request)).headers):
                return {"x-amz-tagging": encode_tags(tags)}
    return {}


def _policy(request: S3Request, inode: Inode) -> Policy:
    """Return the policy of an object. The type in a URL can add the sandbox, but never lifts it."""
    if is_passive(inode.content_type) and is_passive(
        request.query.get("response-content-type", inode.content_type)
    ):
        return Policy.EMBEDDABLE
    return Policy.STORED


def _whole_headers(inode: Inode, with_checksum: bool) -> dict[str, str]:
    headers = attributes.object_headers(inode) | versioning.version_headers(inode)
    checksum = checksum_of(inode) if with_checksum else None
    return headers if checksum is None else headers | checksum.headers()


def _describe(request: S3Request, inode: Inode, extra: dict[str, str]) -> tuple[int, Mapping[str, str], ByteRange]:
    """Return the status and the headers of a read, and the bytes to send. The headers include ``extra``."""
    given, size, part = request.headers, inode.size, None
    if request.query:
        extra = extra | _overrides(request)
    if conditional.is_conditional(given) and attributes.is_not_modified(given, inode):
        current = _whole_headers(inode, with_checksum=False) | extra
        return 304, {name: current[name] for name in _NOT_MODIFIED_HEADERS if name in current}, ByteRange(0, 0)
    wants_checksum = given.get("x-amz-checksum-mode", "").upper() == "ENABLED"
    if "partNumber" in request.query:
        part = _numbered_part(request, inode, extra, wants_checksum)
    elif "range" in given:
        part = _requested_range(given, inode)
    # Clients compare the checksum with the bytes that they receive.
    headers = _whole_headers(inode, wants_checksum and (part is None or part.length == size))
    if part is None or not part.length:
        return 200, headers | extra, part or ByteRange(0, size)
    return 206, headers | extra | {"Content-Range": ranges.content_range(part, size)}, part


def _overrides(request: S3Request) -> dict[str, str]:
    found = {}
    for parameter in OVERRIDES.keys() & request.query.keys():
        value = request.query[parameter]
        if request.is_anonymous:
            raise S3Error("InvalidRequest", f"{parameter} needs a signature")
        found[OVERRIDES[parameter]] = encoded = representation.header_value(value)
        if representation.has_control_character(encoded):
            raise invalid_argument(parameter, value, "must not contain control characters")
    return found


def _numbered_part(request: S3Request, inode: Inode, headers: dict[str, str], with_checksum: bool) -> ByteRange:
    number, sizes = request.number("partNumber", 1, 1, 10_000), part_sizes(inode)
    if "range" in request.headers:
        raise S3Error("InvalidRequest", "a request cannot have both Range and partNumber")
    if sizes is not None:
        headers["x-amz-mp-parts-count"] = str(len(sizes))
    sizes = sizes or [inode.size]
    if number > len(sizes):
        message = f"the object has only {len(sizes)} parts"
        raise S3Error("InvalidPartNumber", message, PartNumberRequested=number, ActualPartCount=len(sizes))
    if with_checksum and len(sizes) > 1 and (sums := part_checksums(inode, len(sizes))):
        headers.update(sums[number - 1].headers())
    start = sum(sizes[: number - 1])
    return ByteRange(start, start + sizes[number - 1])


def _requested_range(headers: Mapping[str, str], inode: Inode) -> ByteRange | None:
    """Return the range to send. As in Amazon S3, a malformed header or several ranges yield the whole object."""
    header, size = headers["range"], inode.size
    if "," in header or not conditional.range_applies(headers, etag_of(inode), attributes.last_modified(inode)):
        return None
    try:
        # Unlike REST, S3 refuses a range with a start in an empty object.
        parts = ranges.select(header, size or 1)
        if size or parts is None or "=-" in header:
            return parts[0] if parts and size else None
    except RangeNotSatisfiable:
        pass
    raise S3Error(
        "InvalidRange",
        f"the range is outside the object, which has {size} bytes",
        {"Content-Range": f"bytes */{size}"},
        RangeRequested=header[:256],
        ActualObjectSize=size,
    )


@OPERATIONS.add("GetObjectAttributes", "GET", OBJECT, "attributes", parameters=["versionId"])
async def get_object_attributes(request: S3Request) -> Response:
    """Report the attributes that the request names."""
    text = request.headers.get("x-amz-object-attributes", "")
    wanted = {name.strip() for name in text.split(",")}
    if not wanted.issubset(_ATTRIBUTES):
        raise invalid_argument("x-amz-object-attributes", text, f"must list some of {', '.join(_ATTRIBUTES)}")
    inode = await find_object(request)
    if attributes.is_not_modified(request.headers, inode):
        return Response(status=304, headers={"ETag": etag_of(inode)})
    checksum = checksum_of(inode)
    values = {
        "ETag": etag_of(inode).strip('"'),
        "Checksum": checksum and checksum._replace(value=checksum.value.partition("-")[0]).elements(),
        "ObjectParts": _parts(request, inode),
        "StorageClass": "STANDARD",
        "ObjectSize": str(inode.size),
    }
    return xml_response(
        "GetObjectAttributesResponse",
        *(element(name, values[name]) for name in _ATTRIBUTES if name in wanted),
        headers={"Last-Modified": http_date(attributes.last_modified(inode)), **versioning.version_headers(inode)},
    )


def _parts(request: S3Request, inode: Inode) -> Xml | None:
    sizes = part_sizes(inode)
    if sizes is None:
        return None
    marker = request.number("x-amz-part-number-marker", 0)
    limit = min(request.number("x-amz-max-parts", _MAX_PARTS_PER_PAGE), _MAX_PARTS_PER_PAGE)
    page = list(enumerate(sizes[marker : marker + limit], marker + 1))
    fields = {
        "PartsCount": len(sizes),
        "PartNumberMarker": marker,
        "NextPartNumberMarker": marker + len(page),
        "MaxParts": limit,
        "IsTruncated": marker + limit < len(sizes),
    }
    sums = [element("Checksum" + each.algorithm, each.value) for each in part_checksums(inode, len(sizes))]
    parts = [
        element("Part", element("PartNumber", number), element("Size", size), *sums[number - 1 : number])
        for number, size in page
    ]
    return Xml("".join([*(element(name, value) for name, value in fields.items()), *parts]))
