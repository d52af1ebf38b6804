"""The versioning of buckets, and the version-specific parts of object operations."""

from collections.abc import Iterator
from contextlib import contextmanager

from callfs.fs.buckets.versions import IsDeleteMarker
from callfs.fs.read import Admit
from callfs.fs.types import OpenFile
from callfs.metadata.buckets.versioning import is_version_id, is_versioned, lock_in, own_versioning
from callfs.metadata.buckets.versions import Deleted
from callfs.metadata.system_attributes import RETENTION, VERSION
from callfs.model import Inode, Level, Preconditions
from callfs.web.messages import Response
from callfs.web.s3 import xml
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import element, xml_response
from callfs.web.semantics.dates import http_date, whole_seconds

__all__ = ["OPERATIONS", "Deleted", "is_versioned"]

OPERATIONS = Operations()


@OPERATIONS.add("GetBucketVersioning", "GET", BUCKET, "versioning")
async def get_bucket_versioning(request: S3Request) -> Response:
    """Report the versioning state, which is empty if it has never been set."""
    versioning = own_versioning(await request.fs.buckets.find_usable(request.principal, request.bucket_path))
    status = None if versioning is None else "Suspended" if versioning.is_suspended else "Enabled"
    return xml_response("VersioningConfiguration", element("Status", status))


@OPERATIONS.add("PutBucketVersioning", "PUT", BUCKET, "versioning")
async def put_bucket_versioning(request: S3Request) -> Response:
    """Enable or suspend versioning."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    root = (await read_xml(request, "VersioningConfiguration")).only("Status", "MfaDelete")
    status, mfa_delete = root.text("Status"), root.text("MfaDelete")
    if status not in (None, "Enabled", "Suspended") or mfa_delete not in (None, "Enabled", "Disabled"):
        raise xml.malformed("Status must be Enabled or Suspended, and MfaDelete must be Disabled")
    if mfa_delete == "Enabled":
        raise not_implemented("MFA delete")
    if status is None:
        raise S3Error("IllegalVersioningConfigurationException", "the configuration needs a Status")
    await request.fs.buckets.versions.configure(
        request.principal, request.bucket_path, is_suspended=status == "Suspended"
    )
    return Response()


def check_version_id(version_id: str, name: str = "versionId") -> str:
    """Return a version ID, or raise ``InvalidArgument`` if no version can have it."""
    if not is_version_id(version_id):
        raise invalid_argument(name, version_id, "is not a valid version ID")
    return version_id


@contextmanager
def _refusing_markers(request: S3Request) -> Iterator[None]:
    try:
        yield
    except IsDeleteMarker as error:
        headers = {
            "Allow": "DELETE",
            "Last-Modified": http_date(whole_seconds(error.marker.at)),
            **_marker_headers(error.marker.id),
        }
        raise S3Error(
            "MethodNotAllowed", error.message, headers, Method=request.method, ResourceType="DeleteMarker"
        ) from None


def _marker_headers(version_id: str) -> dict[str, str]:
    return {"x-amz-delete-marker": "true", "x-amz-version-id": version_id}


async def find_version(request: S3Request, path: str, version_id: str) -> Inode:
    """Return a version of a file that the principal may read."""
    with _refusing_markers(request):
        return await request.fs.buckets.versions.find(request.principal, path, check_version_id(version_id))


async def open_version(request: S3Request, path: str, version_id: str, admit: Admit | None) -> OpenFile:
    """Open a version of a file."""
    with _refusing_markers(request):
        return await request.fs.buckets.versions.open(request.principal, path, check_version_id(version_id), admit)


async def change_version(request: S3Request, path: str, version_id: str, changes: dict[str, str]) -> Inode:
    """Change the tags of a version. See :class:`callfs.metadata.commands.AttributeChanges` for ``changes``."""
    versions = request.fs.buckets.versions
    return await versions.change(request.principal, path, check_version_id(version_id), headers=changes)


async def missing_headers(request: S3Request, path: str) -> dict[str, str]:
    """Return the headers of a 404 for a key whose newest version may be a delete marker."""
    versions = request.fs.buckets.versions
    marker = None if request.is_anonymous else await versions.newest_marker(request.principal, path)
    return {} if marker is None else _marker_headers(marker.id)


def version_headers(inode: Inode) -> dict[str, str]:
    """Return the response headers that describe a file's version and its lock."""
    stored = inode.headers or {}
    headers = {"x-amz-version-id": stored[VERSION]} if VERSION in stored else {}
    if RETENTION in stored:
        lock = lock_in(stored)
        if lock.period is not None:
            headers["x-amz-object-lock-mode"] = lock.period.mode.value
            headers["x-amz-object-lock-retain-until-date"] = xml.timestamp(lock.period.until)
        if lock.legal_hold is not None:
            headers["x-amz-object-lock-legal-hold"] = "ON" if lock.legal_hold else "OFF"
    return headers


def bypasses_governance(request: S3Request) -> bool:
    """Return whether a request asks to bypass retention periods in governance mode."""
    return request.flag("x-amz-bypass-governance-retention")


async def delete_object(
    request: S3Request, path: str, version_id: str | None, preconditions: Preconditions
) -> Deleted:
    """Delete a file or one of its versions. It is not an error if there is none."""
    return await request.fs.buckets.versions.delete(
        request.principal,
        path,
        None if version_id is None else check_version_id(version_id),
        preconditions,
        bypass_governance=bypasses_governance(request),
    )
