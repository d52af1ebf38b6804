"""Responses to file downloads: preconditions, ranges and headers."""

from collections.abc import Mapping

from msgspec.structs import replace

from callfs.backends.interfaces import ContentReader, IBlobReader
from callfs.errors import RangeNotSatisfiable
from callfs.fs.filesystem import Filesystem
from callfs.fs.read import CheckCredentials
from callfs.fs.types import OpenFile
from callfs.model import ByteRange, Inode
from callfs.passive_types import is_passive
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.web import write_options
from callfs.web.messages import Audience, BlobBody, Policy, Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.semantics import conditional, ranges, representation, user_headers
from callfs.web.semantics.cache_control import private_policy, stored_policy
from callfs.web.semantics.disposition import AS_STORED, Disposition
from callfs.web.server.http.request_head import tokens

RANGE_HEADERS = (
    Parameter("Range", "bytes=first-last. Multiple ranges are returned as multipart/byteranges."),
    Parameter("If-Range", "Apply Range only if this entity tag or date is current."),
)
READ_HEADERS = (
    *write_options.ETAGS,
    *write_options.DATE,
    Parameter("If-Modified-Since", "Return 304 if not modified since this HTTP date."),
    *RANGE_HEADERS,
)
READ_RESULTS = {206: "The requested range or ranges.", 304: "Not modified."}
"""The responses to a download other than 200."""
FILENAME = Parameter(
    "filename",
    "With download: the name to save it under. The default is the stored name, or else that of the path. "
    "A token ignores this parameter, and has the claim filename instead.",
)


def disposition_of(request: Request) -> Disposition:
    """Return what an authenticated request asks of a download. A token's holder cannot choose the name."""
    is_attachment = bool(request.parameters) and parse_boolean("download", request.query("download"))
    if (token := request.principal.token) is not None:
        return Disposition(is_attachment, token.filename)
    return Disposition(True, FILENAME.of(request) or "") if is_attachment else AS_STORED


def derived_headers(inode: Inode) -> dict[str, str]:
    """Return the caching headers of a manifest or shard, which can change while the file stays the same."""
    return {"Cache-Control": private_policy(inode, may_be_fresh=False)}


def head_response(
    request: Request, inode: Inode, instance_id: str, *, disposition: Disposition = AS_STORED
) -> Response:
    """
    Build the response to a HEAD request for a file. ``Range`` is ignored (RFC 9110, section 14.2).

    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    """
    if _is_not_modified(request, inode):
        return _not_modified(request, inode, disposition)
    headers = _headers(inode, instance_id, disposition)
    return Response(
        headers=headers, content_length=inode.size, policy=_policy(inode), audience=_audience(request, inode)
    )


def not_modified_response(
    request: Request, inode: Inode, *, derived: bool = False, disposition: Disposition = AS_STORED
) -> Response | None:
    """
    Return a 304 response if a conditional GET needs no content, otherwise ``None``.

    :param derived: whether the resource, such as a shard, shares the file's entity tag but not its stored headers.
    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    """
    if not _is_not_modified(request, inode):
        return None
    if derived:
        return Response(
            status=304, headers=representation.validators(inode) | derived_headers(inode), policy=Policy.STORED
        )
    return _not_modified(request, inode, disposition)


async def reserve_memory(request: Request, filesystem: Filesystem, inode: Inode) -> CheckCredentials | None:
    """Wait for the memory to send what a request selects of a file. See :data:`callfs.fs.read.Admit`."""
    is_large = selects_large_body(request, inode, inode.size)
    return await request.reserve_memory(filesystem.download_cost(inode)) if is_large else None


def selects_large_body(request: Request, inode: Inode, size: int) -> bool:
    """Return whether a response needs memory, given the size of the file or of its shard."""
    header, parts = request.header("range"), None
    if header and conditional.range_applies(request.headers, inode.etag, conditional.identifying_date(inode)):
        try:
            parts = ranges.select(header, size)
        except RangeNotSatisfiable:
            return False
    return (size if parts is None else sum(part.length for part in parts)) > SMALL_BYTES


def get_response(
    request: Request, opened: OpenFile, instance_id: str, *, disposition: Disposition = AS_STORED
) -> Response:
    """
    Build the response to a GET request for a file. Takes ownership of the reader, even on failure.

    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    :raises callfs.errors.RangeNotSatisfiable: none of the requested ranges overlaps the file.
    """
    try:
        response = _build_get_response(request, opened, instance_id, disposition)
    except BaseException:
        opened.reader.close()
        raise
    if not isinstance(response.body, BlobBody):
        opened.reader.close()
    return response


def full_body(opened: OpenFile) -> BlobBody:
    """Return a body that covers the whole file. The body of an empty file has no ranges."""
    size = opened.inode.size
    return BlobBody(opened.reader, (ByteRange(0, size),) if size else ())


def _build_get_response(request: Request, opened: OpenFile, instance_id: str, disposition: Disposition) -> Response:
    inode = opened.inode
    if _is_not_modified(request, inode):
        return _not_modified(request, inode, disposition)
    headers = _headers(inode, instance_id, disposition)
    range_header = request.header("range")
    if range_header and conditional.range_applies(request.headers, inode.etag, conditional.identifying_date(inode)):
        parts = ranges.select(range_header, inode.size)
        if parts is not None:
            response = partial_response(opened.reader, headers, parts, inode.size, f"callfs-{request.request_id}")
            policy = _policy(inode) if len(parts) == 1 else response.policy
            return replace(response, policy=policy, audience=_audience(request, inode))
    body = opened.reader.content if isinstance(opened.reader, ContentReader) else full_body(opened)
    return Response(headers=headers, body=body, policy=_policy(inode), audience=_audience(request, inode))


def partial_response(
    reader: IBlobReader, full_headers: Mapping[str, str], parts: tuple[ByteRange, ...], size: int, boundary: str
) -> Response:
    """
    Build a 206 response for ranges of a blob. Takes ownership of the reader.

    :param full_headers: the headers that a response with the full content would have.
    :param parts: the requested ranges; at least one.
    :param size: the size of the blob in bytes.
    :param boundary: the multipart boundary. It contains the random request ID, so stored content cannot predict it.
    """
    headers = dict(full_headers)
    if len(parts) == 1:
        headers["Content-Range"] = ranges.content_range(parts[0], size)
        body = BlobBody(reader, parts)
    else:
        body = BlobBody(reader, ranges.multipart(parts, size, headers["Content-Type"], boundary))
        headers["Content-Type"] = f"multipart/byteranges; boundary={boundary}"
    return Response(status=206, headers=headers, body=body, policy=Policy.STORED)


def _is_not_modified(request: Request, inode: Inode) -> bool:
    if not conditional.is_conditional(request.headers):
        return False
    reading = conditional.evaluate_read(
        request.headers,
        inode.etag,
        representation.modified_at(inode),
        inode.ctime,
        is_ambiguous=conditional.identifying_date(inode) is None,
    )
    return reading is conditional.ReadOutcome.NOT_MODIFIED


def _not_modified(request: Request, inode: Inode, disposition: Disposition) -> Response:
    # A cache replaces its stored headers with these (RFC 9111, section 3.2), and removes none. They thus include
    # the sandbox policy, and all that can change while the entity tag stays the same.
    stored = inode.headers or {}
    headers = representation.validators(inode) | {user_headers.TAGS: ""} | user_headers.for_response(stored)
    headers["Cache-Control"] = stored_policy(inode)
    if (value := disposition.header_for(inode)) is not None:
        headers["Content-Disposition"] = value
    return Response(status=304, headers=headers, policy=_policy(inode), audience=_audience(request, inode))


def _policy(inode: Inode) -> Policy:
    return Policy.PASSIVE if is_passive(inode.content_type) else Policy.STORED


def _headers(inode: Inode, instance_id: str, disposition: Disposition) -> Mapping[str, str]:
    headers = representation.file_headers(inode, instance_id)
    if disposition != AS_STORED and (value := disposition.header_for(inode)) is not None:
        headers["Content-Disposition"] = value
    return headers


def _audience(request: Request, inode: Inode) -> Audience:
    stored = inode.headers and inode.headers.get("cache-control")
    # Authorization makes a response private unless it says otherwise (RFC 9111, section 3.5). A cookie does not.
    if stored and ("authorization" in request.headers or "public" in tokens(stored)):
        return Audience.AS_STORED
    return Audience.CALLER
