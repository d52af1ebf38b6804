"""CopyObject, and the copy source that it shares with UploadPartCopy."""

from collections.abc import Awaitable
from contextlib import aclosing, closing

from msgspec.structs import replace

from callfs.errors import ChecksumMismatch, PeerUnavailable, PreconditionFailed
from callfs.fs.types import OpenFile
from callfs.fs.write.spec import Source, WriteSpec, digests_of_copy
from callfs.media_types import type_of_name
from callfs.metadata import user_attributes
from callfs.metadata.buckets.objects import etag_of
from callfs.metadata.buckets.settings import has_default_encryption
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.system_attributes import CHECKSUM, ETAG, PARTS, PUBLIC, RETENTION
from callfs.model import DEFAULT_CONTENT_TYPE, IN_BUCKET, Inode
from callfs.permissions import PRIVATE_FILE_MODE
from callfs.runtime.unwinding import repeat_after_wait
from callfs.web import write_options
from callfs.web.messages import Response
from callfs.web.s3 import acl, attributes, checksums, encryption, keys, lifecycle, versioning
from callfs.web.s3.attributes import ObjectAttributes
from callfs.web.s3.content import Digests
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.keep_alive import respond_when_done
from callfs.web.s3.lookup import ObjectName, open_object, stat_object
from callfs.web.s3.objects import put_directory
from callfs.web.s3.operations import OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import element, timestamp, xml_response

OPERATIONS = Operations()

_SOURCE = "x-amz-copy-source"
_HEADER_NAMES = ("content-type", *(name.lower() for name in attributes.STORED_HEADERS))


async def open_source(request: S3Request) -> tuple[ObjectName, OpenFile]:
    """Open the source of a copy, and check its conditions. The caller must close the reader."""
    name = await _source_name(request)
    opened = await _as_source(open_object(request, name))
    try:
        _check_source(request, opened.inode)
    except PreconditionFailed:
        opened.reader.close()
        raise
    return name, opened


async def _source_name(request: S3Request) -> ObjectName:
    text = request.headers[_SOURCE]
    location, _, query = text.partition("?")
    bucket, _, key = keys.decode(location).removeprefix("/").partition("/")
    if not bucket or not key or (query and not query.startswith("versionId=")):
        raise invalid_argument(_SOURCE, text, "must be BUCKET/KEY, percent-encoded, with an optional ?versionId=ID")
    key = keys.without_root(key)
    name = ObjectName(bucket, key, keys.decode(query.partition("=")[2]) or None)
    request.audit.source = f"/{bucket}/{key}"
    if (owner := request.headers.get("x-amz-source-expected-bucket-owner")) is not None:
        await acl.check_owner(request, bucket, owner)
    return name


async def _as_source[T](lookup: Awaitable[T]) -> T:
    """Wait for the lookup of a source. Its errors lose their headers, which would describe the destination."""
    try:
        return await lookup
    except S3Error as error:
        if error.s3_code == "MethodNotAllowed":
            raise S3Error("InvalidRequest", "the source of a copy cannot be a delete marker") from None
        raise S3Error(error.s3_code, error.message, None, error.status, **error.fields) from None


def _check_source(request: S3Request, source: Inode) -> None:
    if attributes.is_not_modified(request.headers, source, _SOURCE + "-"):
        raise PreconditionFailed("the source has not changed")


async def mode_of_copy(request: S3Request, name: ObjectName, source: Inode, path: str) -> int | None:
    """Return the mode of a new copy. It is private if its source is, or if it leaves a private part of a bucket."""
    version_of = None if name.version_id is None else keys.path_of(name.bucket, name.key)
    is_private = await request.session.is_copy_private(keys.bucket_path(name.bucket), source, path, version_of)
    return PRIVATE_FILE_MODE if is_private else None


def source_headers(name: ObjectName, inode: Inode) -> dict[str, str]:
    """Return the response header that names the version that was copied."""
    version_id = name.version_id or versioning.version_headers(inode).get("x-amz-version-id")
    return {} if version_id is None else {"x-amz-copy-source-version-id": version_id}


@OPERATIONS.add("CopyObject", "PUT", OBJECT, is_copy=True)
async def copy_object(request: S3Request) -> Response:
    """Copy an object. The copy has a new entity tag and, unless it is private, its bucket's readers."""
    if _SOURCE + "-range" in request.headers:
        raise S3Error("InvalidRequest", "only UploadPartCopy can copy a range")
    write_options.S3_WITHOUT_BODY.parse(request.headers)
    return await respond_when_done(request, _copy(request, keys.path_for_writing(request.bucket, request.key)))


async def _copy(request: S3Request, path: str) -> Response:
    must_encrypt = await encryption.is_requested(request)
    given = await attributes.attributes_from(request, path, request.headers)
    requested = request.headers.get("x-amz-checksum-algorithm")
    algorithm = None if requested is None else checksums.parse_algorithm(requested)
    name = await _source_name(request)
    source = await _as_source(stat_object(request, name))
    _check_source(request, source)
    new = _attributes_of_copy(request, source, given)
    is_in_place = name == ObjectName(request.bucket, request.key) and algorithm is None
    changes_storage = must_encrypt or "x-amz-storage-class" in request.headers
    if is_in_place and not _replaces(request, "metadata") and not changes_storage:
        raise S3Error("InvalidRequest", "copying an object to itself needs x-amz-metadata-directive: REPLACE")
    if request.key.endswith("/"):
        if source.size:
            raise S3Error("InvalidRequest", "a key that ends with '/' is a directory, and cannot have content")
        inode = await put_directory(request, path, new)
    elif is_in_place and not await _needs_new_content(request, source, new):
        inode = await _replace_attributes(request, source, new)
    elif (copied := await _copy_natively(request, path, name, source, new, algorithm)) is not None:
        inode = copied
    else:
        # The source may have been replaced.
        source, inode = await repeat_after_wait(lambda: _open_and_copy(request, path, given, algorithm))
    checksum, expiration = checksums.checksum_of(inode), await lifecycle.expiration_headers(request, inode)
    return xml_response(
        "CopyObjectResult",
        element("LastModified", timestamp(attributes.last_modified(inode))),
        element("ETag", etag_of(inode)),
        checksum and checksum.elements(),
        headers=source_headers(name, source)
        | versioning.version_headers(inode)
        | encryption.headers_of(inode)
        | expiration,
    )


async def _needs_new_content(request: S3Request, source: Inode, new: ObjectAttributes) -> bool:
    """Return whether a copy in place needs a write: for a lock, an ACL, a version or encryption."""
    if RETENTION in new.headers or PUBLIC in new.headers or PUBLIC in (source.headers or ()):
        return True
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path)
    must_encrypt = encryption.HEADER in request.headers or has_default_encryption(bucket)
    return versioning.is_versioned(bucket) or (must_encrypt and not encryption.headers_of(source))


def _replaces(request: S3Request, subject: str) -> bool:
    name = f"x-amz-{subject}-directive"
    directive = request.headers.get(name, "COPY")
    if directive not in ("COPY", "REPLACE"):
        raise invalid_argument(name, directive, "must be COPY or REPLACE")
    return directive == "REPLACE"


def _attributes_of_copy(request: S3Request, source: Inode, given: ObjectAttributes) -> ObjectAttributes:
    """Take the metadata and the tags from the source or from the request. A lock or an ACL is never copied."""
    own = ObjectAttributes(source.content_type, source.headers or {})
    content_type, of_metadata = given if _replaces(request, "metadata") else own
    of_tags = (given if _replaces(request, "tagging") else own).headers
    headers = {name: value for name, value in of_metadata.items() if name in _HEADER_NAMES}
    headers |= user_attributes.to_headers(
        user_attributes.tags_in(of_tags), user_attributes.metadata_in(of_metadata)
    )
    headers |= {name: given.headers[name] for name in (RETENTION, PUBLIC) if name in given.headers}
    return ObjectAttributes(content_type, headers)


async def _replace_attributes(request: S3Request, inode: Inode, new: ObjectAttributes) -> Inode:
    check_preconditions(inode, attributes.write_conditions(request.headers))
    cleared = dict.fromkeys((*_HEADER_NAMES, user_attributes.ALL_TAGS, user_attributes.ALL_METADATA), "")
    changes = AttributeChanges(
        mtime=request.services.now(),
        content_type=new.content_type or type_of_name(inode.path) or DEFAULT_CONTENT_TYPE,
        headers=cleared | new.headers,
    )
    unchanged = replace(IN_BUCKET, if_match=(inode.etag or "",))
    try:
        return await request.session.set_attributes(inode.path, changes, unchanged)
    except PreconditionFailed:
        raise S3Error("ConditionalRequestConflict", "the object was replaced during the copy; retry") from None


async def _plan_copy(
    request: S3Request, path: str, name: ObjectName, source: Inode, new: ObjectAttributes, algorithm: str | None
) -> tuple[WriteSpec, Digests | None]:
    """Return the specification of a copy, and the digests to compute if the source lacks any."""
    checksum = checksums.checksum_of(source)
    algorithm = algorithm or (None if checksum is None else checksum.algorithm)
    # The source shows its own date as user metadata, so a copy of that metadata includes it.
    has_date = attributes.has_own_date(source, attributes.last_modified(source))
    spec = WriteSpec(
        preconditions=attributes.write_conditions(request.headers),
        size=source.size,
        digests=digests_of_copy(source),
        content_type=new.content_type,
        headers=new.headers,
        mode=await mode_of_copy(request, name, source, path),
        mtime=source.mtime if has_date and not _replaces(request, "metadata") else None,
        must_encrypt=encryption.HEADER in request.headers,
    )
    if (stored := _stored_digests(source, algorithm)) is not None:
        return replace(spec, headers=new.headers | stored), None
    return spec, Digests(algorithm)


async def _copy_natively(
    request: S3Request, path: str, name: ObjectName, source: Inode, new: ObjectAttributes, algorithm: str | None
) -> Inode | None:
    if source.size > request.services.settings.max_upload_bytes:
        return None  # the write refuses it
    spec, digests = await _plan_copy(request, path, name, source, new, algorithm)
    written = await request.session.copy_natively(source, path, spec, digests)
    return None if written is None else written.inode


async def _open_and_copy(
    request: S3Request, path: str, given: ObjectAttributes, algorithm: str | None
) -> tuple[Inode, Inode]:
    """Stream the source's current content, and return the source and its copy."""
    name, opened = await open_source(request)
    with closing(opened.reader):
        new = _attributes_of_copy(request, opened.inode, given)
        return opened.inode, await _copy_content(request, path, name, opened, new, algorithm)


async def _copy_content(
    request: S3Request, path: str, name: ObjectName, opened: OpenFile, new: ObjectAttributes, algorithm: str | None
) -> Inode:
    source, max_size = opened.inode, request.services.settings.max_upload_bytes
    spec, digests = await _plan_copy(request, path, name, source, new, algorithm)
    if digests is None:
        return (await request.session.copy_content(opened, path, spec, max_size)).inode
    async with aclosing(opened.chunks()) as chunks:
        body = digests.hashed(chunks, request.services.jobs)
        try:
            written = await request.session.write(
                path, spec, Source(body, max_size, source.size, digests.attributes)
            )
            return written.inode
        except ChecksumMismatch:
            raise PeerUnavailable("the content of the source is corrupt") from None


def _stored_digests(source: Inode, algorithm: str | None) -> dict[str, str] | None:
    """Return the attributes with the digests of a copy, or ``None`` if the source lacks any of them."""
    stored, checksum = source.headers or {}, checksums.checksum_of(source)
    if ETAG not in stored or PARTS in stored or algorithm != (None if checksum is None else checksum.algorithm):
        return None
    return {name: stored[name] for name in (ETAG, CHECKSUM) if name in stored}
