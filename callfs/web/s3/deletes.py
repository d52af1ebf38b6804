"""DeleteObject and DeleteObjects. Deleting a key that does not exist succeeds, whatever the conditions."""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, FileNotFound
from callfs.model import IN_BUCKET, Level, Preconditions
from callfs.runtime.in_flight import map_in_order
from callfs.web import write_options
from callfs.web.messages import Response
from callfs.web.s3 import keys, versioning
from callfs.web.s3.attributes import entity_tags, refuse_conditions
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented, to_s3_error
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.refusals import note_refusal
from callfs.web.s3.request import S3Request
from callfs.web.s3.versioning import Deleted
from callfs.web.s3.xml import Node, Xml, element, malformed, xml_response
from callfs.web.semantics.dates import parse_http_date, parse_rfc3339, whole_seconds

OPERATIONS = Operations()

MAX_KEYS = 1000
_MAX_BODY_BYTES = 8 * 1024 * 1024
"""Enough for the maximum number of keys of the maximum length, with every character escaped."""
_IN_FLIGHT = 32


class _Deletion(NamedTuple):
    given_key: str
    version_id: str | None
    conditions: Preconditions

    @property
    def key(self) -> str:
        return keys.without_root(self.given_key)


def _conditions(etag: str | None, size: int | None, modified: str | None) -> Preconditions:
    at = None if modified is None else parse_http_date(modified) or parse_rfc3339(modified)
    if modified is not None and at is None:
        raise invalid_argument("the last modified time", modified, "must be a date")
    return replace(
        IN_BUCKET,
        if_match=None if etag is None else entity_tags(etag),
        if_size=size,
        if_modified_at=None if at is None else whole_seconds(at),
    )


async def _delete(request: S3Request, deletion: _Deletion) -> Deleted:
    key, version_id, conditions = deletion.key, deletion.version_id, deletion.conditions
    buckets, path = request.fs.buckets, keys.path_of(request.bucket, key)
    try:
        if path is not None and not key.endswith("/"):
            return await versioning.delete_object(request, path, version_id, conditions)
        if path is not None and version_id in (None, "null"):
            await buckets.delete_marker(request.principal, path, conditions)
            return Deleted(version_id)
    except FileNotFound:
        pass
    await buckets.check_missing(request.principal, path or request.bucket_path, Level.WRITE)
    return Deleted(version_id)


async def _prune(request: S3Request, deleted: Sequence[str]) -> None:
    """Prune the directories that held deleted keys. A repeated request also does this, in case of a crash."""
    found = {key: keys.path_of(request.bucket, key) for key in deleted if "/" in key}
    directories = {path if key.endswith("/") else paths.parent(path) for key, path in found.items() if path}
    await request.fs.buckets.prune(request.principal, *sorted(directories))


@OPERATIONS.add("DeleteObject", "DELETE", OBJECT, parameters=["versionId"])
async def delete_object(request: S3Request) -> Response:
    """Delete an object or one of its versions."""
    headers, size = request.headers, request.number("x-amz-if-match-size", -1, maximum=2**62)
    refuse_conditions(headers, "if-none-match", "if-unmodified-since")
    write_options.refuse_readable(headers)
    if request.flag("x-minio-force-delete"):
        raise not_implemented("MinIO's forced deletion of a prefix; delete its objects and versions one by one")
    conditions = _conditions(
        headers.get("if-match"), None if size < 0 else size, headers.get("x-amz-if-match-last-modified-time")
    )

    async def run() -> Deleted:
        deleted = await _delete(request, _Deletion(request.key, request.query.get("versionId"), conditions))
        await _prune(request, [request.key])
        return deleted

    deleted = await request.fs.buckets.in_background(run())
    described = {} if deleted.version_id is None else {"x-amz-version-id": deleted.version_id}
    if deleted.is_marker:
        described["x-amz-delete-marker"] = "true"
    return Response(status=204, headers=described)


@OPERATIONS.add("DeleteObjects", "POST", BUCKET, "delete")
async def delete_objects(request: S3Request) -> Response:
    """Delete several objects, and report the result for each."""
    write_options.refuse_readable(request.headers)
    await request.fs.buckets.find_usable(request.principal, request.bucket_path)
    root = await read_xml(request, "Delete", max_bytes=_MAX_BODY_BYTES, max_elements=6 * MAX_KEYS + 2)
    deletions = [_parse(node) for node in root.only("Object", "Quiet").children("Object")]
    if not 0 < len(deletions) <= MAX_KEYS:
        raise malformed(f"a request must name 1 to {MAX_KEYS} objects")
    is_quiet, request.audit.objects = root.boolean("Quiet"), len(deletions)
    results = await request.fs.buckets.in_background(_delete_all(request, deletions))
    for deletion, result in zip(deletions, results, strict=True):
        if isinstance(result, S3Error):
            note_refusal(request.audit, result, f"/{request.bucket}", f"{deletion.key}: ")
            break
    shown = [pair for pair in zip(deletions, results, strict=True) if not is_quiet or isinstance(pair[1], S3Error)]
    return xml_response("DeleteResult", *(_result(*pair) for pair in shown))


def _parse(node: Node) -> _Deletion:
    node.only("Key", "VersionId", "ETag", "Size", "LastModifiedTime")
    if not (key := node.text("Key")):
        raise S3Error("UserKeyMustBeSpecified", "each Object needs a Key")
    conditions = _conditions(node.text("ETag"), node.integer("Size"), node.text("LastModifiedTime"))
    return _Deletion(key, node.text("VersionId") or None, conditions)


async def _delete_all(request: S3Request, deletions: Sequence[_Deletion]) -> list[Deleted | S3Error]:
    """Delete different keys concurrently, and the versions of one key in the given order."""
    results: dict[int, Deleted | S3Error] = {}
    by_key: dict[str, list[int]] = {}
    for position, deletion in enumerate(deletions):
        by_key.setdefault(deletion.key, []).append(position)

    async def delete_versions(positions: list[int]) -> None:
        for position in positions:
            try:
                results[position] = await _delete(request, deletions[position])
            except CallFSError as error:
                results[position] = to_s3_error(error)

    await map_in_order(by_key.values(), delete_versions, _IN_FLIGHT)
    await _prune(request, [deletions[at].key for at, result in results.items() if isinstance(result, Deleted)])
    return [results[position] for position in range(len(deletions))]


def _result(deletion: _Deletion, result: Deleted | S3Error) -> Xml:
    named = element("Key", deletion.given_key), element("VersionId", deletion.version_id)
    if isinstance(result, S3Error):
        return element("Error", *named, element("Code", result.s3_code), element("Message", result.message))
    marker = element("DeleteMarker", True), element("DeleteMarkerVersionId", result.version_id)
    return element("Deleted", *named, *(marker if result.is_marker else ()))
