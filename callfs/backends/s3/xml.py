"""Parses and generates the XML documents of the S3 API."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element, ParseError, SubElement, fromstring, tostring  # nosec B405

_MAX_LOGGED_CHARACTERS = 500
"""Maximum length of error text that is logged."""

_PAGE_BYTES = 4096
_MARKUP = re.compile(r"<(style|script)\b.*?</\1>|<[^>]*>", re.DOTALL | re.IGNORECASE)
_NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"


class InvalidS3XML(Exception):
    """A response is not the XML that S3 sends."""


@dataclass(frozen=True)
class S3ErrorBody:
    """The body of an error response."""

    code: str
    message: str
    region: str
    storage_class: str = ""


@dataclass(frozen=True)
class ListedObject:
    """
    An object in a listing.

    :param modified_at: the modification timestamp in microseconds.
    """

    key: str
    size: int
    modified_at: int
    storage_class: str = ""


@dataclass(frozen=True)
class ObjectPage:
    """A page of objects, whether more follow, and the continuation token that is needed if the page is empty."""

    objects: Sequence[ListedObject]
    truncated: bool
    next_token: str = ""


@dataclass(frozen=True)
class ListedUpload:
    """
    An unfinished multipart upload.

    :param initiated_at: the start timestamp in microseconds, or ``None`` if the server omits it, as SeaweedFS does.
    """

    key: str
    upload_id: str
    initiated_at: int | None


@dataclass(frozen=True)
class UploadPage:
    """A page of uploads and the markers for the next page, which are ``None`` on the last page."""

    uploads: Sequence[ListedUpload]
    next_markers: tuple[str, str] | None


@dataclass(frozen=True)
class PartPage:
    """The timestamps of a page of parts and the marker for the next page, which is ``None`` on the last page."""

    modified_at: Sequence[int]
    next_marker: str | None


@dataclass(frozen=True)
class UploadedPart:
    """
    A part as it is listed in the completion request.

    :param checksum: the part's ``x-amz-checksum-sha256`` value, or an empty string if S3 copied the part.
    """

    number: int
    etag: str
    checksum: str = ""


def parse_timestamp(text: str) -> int:
    """Parse an ISO 8601 time in S3's format into a timestamp in microseconds."""
    return int(datetime.fromisoformat(text).astimezone(UTC).timestamp() * 1_000_000)


def parse_xml(body: bytes) -> Element:
    """
    Parse XML and return its root element, with namespaces removed.

    Leading whitespace is ignored, because S3 may send it to keep the connection alive.

    :raises InvalidS3XML: the body is not XML.
    """
    try:
        # The server is already trusted with the files, and expat limits entity expansion.
        root = fromstring(body.strip())  # noqa: S314 # nosec B314
    except (ParseError, ValueError) as error:
        raise InvalidS3XML(f"invalid S3 XML: {error}") from error
    for element in root.iter():
        element.tag = str(element.tag).rpartition("}")[2]
    return root


def parse_error(body: bytes) -> S3ErrorBody | None:
    """Parse an error response, or return ``None`` if the body is not one."""
    # Most bodies are not errors, and parsing a long listing is slow.
    if b"<Error" not in body.lstrip()[:_PAGE_BYTES]:
        return None
    try:
        root = parse_xml(body)
    except InvalidS3XML:
        return None
    if root.tag != "Error":
        return None
    return S3ErrorBody(
        *(_text(root, tag)[:_MAX_LOGGED_CHARACTERS] for tag in ("Code", "Message", "Region", "StorageClass"))
    )


def page_text(page: bytes) -> str:
    """Return the beginning of a non-S3 page's text, without markup, for the log."""
    text = _MARKUP.sub(" ", page[:_PAGE_BYTES].decode("utf-8", "replace"))
    return " ".join(text.split())[:_MAX_LOGGED_CHARACTERS]


def parse_objects(body: bytes) -> ObjectPage:
    """
    Parse a ListObjectsV2 response.

    :raises InvalidS3XML: the body is not such a response.
    """
    root = _parse_root(body, "ListBucketResult")
    decode = _decoder(root)
    return ObjectPage(
        [
            ListedObject(
                decode(_required_text(item, "Key")),
                _number(item, "Size"),
                _time(item, "LastModified"),
                _text(item, "StorageClass"),
            )
            for item in root.iter("Contents")
        ],
        _text(root, "IsTruncated") == "true",
        _text(root, "NextContinuationToken"),
    )


def parse_uploads(body: bytes) -> UploadPage:
    """
    Parse a ListMultipartUploads response, skipping invalid entries.

    :raises InvalidS3XML: the body is not such a response.
    """
    root = _parse_root(body, "ListMultipartUploadsResult")
    decode = _decoder(root)
    uploads = [
        ListedUpload(decode(_text(item, "Key")), _text(item, "UploadId"), _time_or_none(item, "Initiated"))
        for item in root.iter("Upload")
        if _text(item, "Key") and _text(item, "UploadId")
    ]
    more = _text(root, "IsTruncated") == "true"
    markers = (decode(_text(root, "NextKeyMarker")), _text(root, "NextUploadIdMarker"))
    return UploadPage(uploads, markers if more else None)


def parse_parts(body: bytes) -> PartPage:
    """
    Parse a ListParts response.

    :raises InvalidS3XML: the body is not such a response.
    """
    root = _parse_root(body, "ListPartsResult", "ListPartsResponse")
    times = [_time_or_none(item, "LastModified") for item in root.iter("Part")]
    return PartPage(
        [at for at in times if at is not None],
        _text(root, "NextPartNumberMarker") if _text(root, "IsTruncated") == "true" else None,
    )


def parse_upload_id(body: bytes) -> str:
    """
    Parse a CreateMultipartUpload response.

    :raises InvalidS3XML: the body is not such a response.
    """
    # Do not check the root tag, because some servers (rclone) name it differently.
    return _required_text(parse_xml(body), "UploadId")


def parse_copied_etag(body: bytes) -> str:
    """
    Parse a CopyObject or UploadPartCopy response.

    :raises InvalidS3XML: the body is not such a response.
    """
    return _required_text(parse_xml(body), "ETag")


def check_completed(body: bytes) -> None:
    """
    Verify that a body is a successful CompleteMultipartUpload response.

    :raises InvalidS3XML: the body is not such a response.
    """
    root = parse_xml(body)
    if root.tag != "CompleteMultipartUploadResult":
        _required_text(root, "ETag")


def format_completion(parts: Sequence[UploadedPart]) -> bytes:
    """Return the body of a CompleteMultipartUpload request."""
    root = Element("CompleteMultipartUpload", xmlns=_NAMESPACE)
    for part in sorted(parts, key=lambda part: part.number):
        element = SubElement(root, "Part")
        SubElement(element, "PartNumber").text = str(part.number)
        SubElement(element, "ETag").text = part.etag
        if part.checksum:
            SubElement(element, "ChecksumSHA256").text = part.checksum
    text: bytes = tostring(root, encoding="utf-8")
    return text


def _parse_root(body: bytes, *tags: str) -> Element:
    root = parse_xml(body)
    if root.tag not in tags:
        raise InvalidS3XML(f"{root.tag} where {tags[0]} was expected")
    return root


def _text(element: Element, tag: str) -> str:
    return element.findtext(tag) or ""


def _required_text(element: Element, tag: str) -> str:
    text = _text(element, tag)
    if not text:
        raise InvalidS3XML(f"{element.tag} without {tag}")
    return text


def _number(element: Element, tag: str) -> int:
    try:
        return int(_required_text(element, tag))
    except ValueError as error:
        raise InvalidS3XML(f"{tag} is not a number") from error


def _time(element: Element, tag: str) -> int:
    try:
        return parse_timestamp(_required_text(element, tag))
    except (ValueError, OverflowError) as error:
        raise InvalidS3XML(f"{tag} is not a timestamp") from error


def _time_or_none(element: Element, tag: str) -> int | None:
    try:
        return _time(element, tag)
    except InvalidS3XML:
        return None


def _decoder(root: Element) -> Callable[[str], str]:
    return unquote_plus if _text(root, "EncodingType") == "url" else str
