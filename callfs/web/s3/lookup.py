"""Finding and opening the object that a request or a copy source names."""

from __future__ import annotations

from typing import NamedTuple

from callfs.backends.interfaces import ContentReader
from callfs.errors import FileNotFound, NotAFile, PermissionDenied
from callfs.fs.types import OpenFile
from callfs.metadata.buckets.objects import is_implicit
from callfs.model import Inode, Level
from callfs.permissions import may_read_entry
from callfs.web.s3 import keys, versioning
from callfs.web.s3.errors import S3Error
from callfs.web.s3.request import S3Request


class ObjectName(NamedTuple):
    """A bucket, a key, and optionally one of the key's versions."""

    bucket: str
    key: str
    version_id: str | None = None


def name_of(request: S3Request) -> ObjectName:
    """Return the object in the URL of a request."""
    return ObjectName(request.bucket, request.key, request.query.get("versionId"))


async def find_object(request: S3Request, name: ObjectName | None = None) -> Inode:
    """Return an object that the principal may read, by default the one in the URL. It may be a directory."""
    name = name or name_of(request)
    path = _path(request, name)
    try:
        if path is not None and name.key.endswith("/"):
            if name.version_id in (None, "null") and (marker := await _find_marker(request, path)) is not None:
                return marker
        elif path is not None and name.version_id is not None:
            return await versioning.find_version(request, path, name.version_id)
        elif path is not None and not (inode := await request.session.stat(path)).is_directory:
            return inode
    except FileNotFound:
        pass
    raise await _missing(request, name, path)


async def open_object(request: S3Request, name: ObjectName | None = None) -> OpenFile:
    """Like :func:`find_object`, but also open the content. The caller must close the reader."""
    name = name or name_of(request)
    path = _path(request, name)
    if path is None or name.key.endswith("/"):
        return OpenFile(await find_object(request, name), ContentReader(b""))
    try:
        if name.version_id is not None:
            return await versioning.open_version(request, path, name.version_id)
        return await request.session.open(path)
    except (FileNotFound, NotAFile):
        raise await _missing(request, name, path) from None


def _path(request: S3Request, name: ObjectName) -> str | None:
    if name.version_id is not None and request.is_anonymous:
        raise PermissionDenied("reading a version needs a signature")
    return keys.path_of(name.bucket, name.key)


async def _find_marker(request: S3Request, path: str) -> Inode | None:
    """Return a directory if it is a key, as in listings: if it is explicit or empty."""
    inode = await request.session.stat(path)
    if not inode.is_directory or not may_read_entry(request.principal, inode):
        return None
    if is_implicit(inode) and (await request.session.list_page(path, limit=1)).entries:
        return None
    return inode


async def _missing(request: S3Request, name: ObjectName, path: str | None) -> S3Error:
    """Return the error for a missing object, unless the bucket is missing or the principal may not know."""
    await request.fs.buckets.check_missing(request.principal, path or keys.bucket_path(name.bucket), Level.READ)
    if name.version_id is not None:
        return S3Error("NoSuchVersion", "the version does not exist", Key=name.key, VersionId=name.version_id)
    headers = {} if path is None or name.key.endswith("/") else await versioning.missing_headers(request, path)
    return S3Error("NoSuchKey", "the key does not exist", headers, Key=name.key)
