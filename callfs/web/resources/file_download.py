"""Responses to file downloads: preconditions, ranges and headers."""

from __future__ import annotations

from collections.abc import Mapping

from callfs import paths
from callfs.backends.interfaces import ContentReader, IBlobReader
from callfs.fs.filesystem import OpenFile
from callfs.model import ByteRange, Inode
from callfs.web.messages import BlobBody, Policy, Request, Response, SharedHeaders
from callfs.web.semantics import conditional, ranges, representation


def headers_only(request: Request, inode: Inode, instance_id: str, *, attached: bool = False) -> Response:
    """
    Build the response to a HEAD request for a file. ``Range`` is ignored (RFC 9110, section 14.2).

    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    """
    if _is_known(request, inode):
        return _not_modified(inode, _cache_control(request, inode))
    headers = _headers(request, inode, instance_id, attached)
    return Response(headers=headers, content_length=inode.size, policy=Policy.STORED)


def unchanged(request: Request, inode: Inode, *, derived: bool = False) -> Response | None:
    """
    Return a 304 response if a conditional GET needs no content, otherwise ``None``.

    :param derived: whether the resource, such as a shard, shares the file's entity tag but not its stored headers.
    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    """
    if not _is_known(request, inode):
        return None
    return _not_modified(inode, {} if derived else _cache_control(request, inode))


def content(request: Request, opened: OpenFile, instance_id: str, *, attached: bool = False) -> Response:
    """
    Build the response to a GET request for a file. Takes ownership of the reader, even on failure.

    :raises callfs.errors.PreconditionFailed: a precondition is not met.
    :raises callfs.errors.RangeNotSatisfiable: none of the requested ranges overlaps the file.
    """
    try:
        response = _content(request, opened, instance_id, attached)
    except BaseException:
        opened.reader.close()
        raise
    if not isinstance(response.body, BlobBody):
        opened.reader.close()
    return response


def all_of(opened: OpenFile) -> BlobBody:
    """Return a body that covers the whole file. The body of an empty file has no ranges."""
    size = opened.inode.size
    return BlobBody(opened.reader, (ByteRange(0, size),) if size else ())


def _content(request: Request, opened: OpenFile, instance_id: str, attached: bool) -> Response:
    inode = opened.inode
    if _is_known(request, inode):
        return _not_modified(inode, _cache_control(request, inode))
    headers = _headers(request, inode, instance_id, attached)
    wanted = request.header("range")
    if wanted and conditional.range_applies(request.headers, inode.etag, representation.modified_at(inode)):
        parts = ranges.select(wanted, inode.size)
        if parts is not None:
            return partial(opened.reader, headers, parts, inode.size, f"callfs-{request.request_id}")
    body = opened.reader.content if isinstance(opened.reader, ContentReader) else all_of(opened)
    return Response(headers=headers, body=body, policy=Policy.STORED)


def partial(
    reader: IBlobReader, whole: Mapping[str, str], parts: tuple[ByteRange, ...], size: int, boundary: str
) -> Response:
    """
    Build a 206 response for ranges of a blob. Takes ownership of the reader.

    :param full_headers: the headers that a response with the full content would have.
    :param parts: the requested ranges; at least one.
    :param size: the size of the blob in bytes.
    :param boundary: the multipart boundary. It contains the random request ID, so stored content cannot predict it.
    """
    headers = dict(whole)
    if len(parts) == 1:
        headers["Content-Range"] = ranges.content_range(parts[0], size)
        body = BlobBody(reader, parts)
    else:
        body = BlobBody(reader, ranges.multipart(parts, size, headers["Content-Type"], boundary))
        headers["Content-Type"] = f"multipart/byteranges; boundary={boundary}"
    return Response(status=206, headers=headers, body=body, policy=Policy.STORED)


def _is_known(request: Request, inode: Inode) -> bool:
    if not conditional.is_conditional(request.headers):
        return False
    reading = conditional.for_reading(request.headers, inode.etag, representation.modified_at(inode))
    return reading is conditional.Reading.NOT_MODIFIED


def _not_modified(inode: Inode, cache_control: dict[str, str]) -> Response:
    # A cache replaces its stored headers with these (RFC 9111, section 3.2), so the sandbox policy must be
    # repeated.
    return Response(status=304, headers=representation.validators(inode) | cache_control, policy=Policy.STORED)


_MOST_KNOWN = 2048
_known: dict[str, tuple[Inode, str, SharedHeaders]] = {}


def _shared_headers(inode: Inode, instance_id: str) -> SharedHeaders:
    """Return the response headers of a file. They are cached until the inode changes."""
    found = _known.get(inode.id)
    if found is not None and (found[0] is inode or found[0] == inode) and found[1] == instance_id:
        return found[2]
    headers = SharedHeaders(representation.file_headers(inode, instance_id))
    if len(_known) >= _MOST_KNOWN:
        _known.clear()
    _known[inode.id] = inode, instance_id, headers
    return headers


def _headers(request: Request, inode: Inode, instance_id: str, attached: bool) -> Mapping[str, str]:
    known = _shared_headers(inode, instance_id)
    if not _by_cookie(request) and not attached:
        return known
    headers = {**known, **_cache_control(request, inode)}
    if attached:
        headers["Content-Disposition"] = representation.attachment(paths.name(inode.path))
    return headers


def _cache_control(request: Request, inode: Inode) -> dict[str, str]:
    kept = (inode.headers or {}).get("cache-control", "")
    if _by_cookie(request) and "public" not in kept.lower():
        # The request was authenticated by a cookie. Shared caches only check Authorization (RFC 9111, section 3.5)
        # and would treat the file as public. Mark it private unless its owner has marked it public.
        kept = f"{kept}, private" if kept else "private"
    return {"Cache-Control": kept} if kept else {}


def only_for_reader(request: Request) -> dict[str, str]:
    """Return headers that keep a listing or manifest out of shared caches if the request used cookie auth."""
    return {"Cache-Control": "private"} if _by_cookie(request) else {}


def _by_cookie(request: Request) -> bool:
    return "cookie" in request.headers and "authorization" not in request.headers
