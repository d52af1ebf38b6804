"""Finding and opening the object that a request or a copy source names."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from callfs.backends.interfaces import ContentReader
from callfs.errors import FileNotFound, NotAFile, PermissionDenied
from callfs.fs.read import Admit
from callfs.fs.types import OpenFile
from callfs.metadata.buckets.objects import is_implicit
from callfs.model import Inode, Level
from callfs.permissions import is_in_scope, may_read_entry
from callfs.publishing import LISTER, may_list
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
    path, stat = _path(request, name), partial(request.fs.buckets.stat, request.principal)
    try:
        if path is not None and name.key.endswith("/"):
            if name.version_id in (None, "null") and (marker := await _find_marker(request, path)) is not None:
                return marker
        elif path is not None and name.version_id is not None:
            return await versioning.find_version(request, path, name.version_id)
        elif path is not None and not (inode := await stat(path)).is_directory:
            return inode
    except FileNotFound:
        pass
    raise await _missing(request, name, path)


async def open_object(request: S3Request, name: ObjectName | None = None, admit: Admit | None = None) -> OpenFile:
    """Like :func:`stat_object`, but also open the content. The caller must close the reader."""
    name = name or name_of(request)
    path = _path(request, name)
    if path is None or name.key.endswith("/"):
        return OpenFile(await find_object(request, name), ContentReader(b""))
    try:
        if name.version_id is not None:
            return await versioning.open_version(request, path, name.version_id, admit)
        own = partial(request.fs.buckets.open, request.principal, admit=admit)
        public = partial(request.fs.publishing.open, admit=admit)
        return await _own_or_public(request, path, own, public)
    except FileNotFound, NotAFile:
        raise await _missing(request, name, path) from None


async def stat_object(request: S3Request, name: ObjectName | None = None) -> Inode:
    """Like :func:`find_object`, but also return an object that is only public."""
    name = name or name_of(request)
    path = _path(request, name)
    if path is None or name.key.endswith("/") or name.version_id is not None:
        return await find_object(request, name)
    with suppress(FileNotFound):
        own = partial(request.fs.buckets.stat, request.principal)
        inode = await _own_or_public(request, path, own, request.fs.publishing.stat)
        if not inode.is_directory:
            return inode
    raise await _missing(request, name, path)


async def _own_or_public[T](
    request: S3Request, path: str, own: Callable[[str], Awaitable[T]], public: Callable[[str], Awaitable[T]]
) -> T:
    """Read with the principal's own permissions, or else with those that everybody has."""
    if request.is_anonymous:
        try:
            return await public(path)
        except FileNotFound:
            return await own(path)  # for its error
    try:
        return await own(path)
    except FileNotFound, PermissionDenied:
        if is_in_scope(request.principal, path):
            with suppress(FileNotFound):
                return await public(path)
        raise


def _path(request: S3Request, name: ObjectName) -> str | None:
    if name.version_id is not None and request.is_anonymous:
        raise PermissionDenied("reading a version needs a signature")
    return keys.path_of(name.bucket, name.key)


async def _find_marker(request: S3Request, path: str) -> Inode | None:
    """Return a directory if it is a key, as in listings: if it is explicit or empty."""
    inode = await request.fs.buckets.stat(request.principal, path)
    if not inode.is_directory or not may_read_entry(request.principal, inode):
        return None
    if is_implicit(inode) and (await request.session.list_page(path, limit=1)).entries:
        return None
    return inode


async def _missing(request: S3Request, name: ObjectName, path: str | None) -> S3Error:
    """Return the error for a missing object, unless the bucket is missing or the principal may not know."""
    buckets, bucket = request.fs.buckets, keys.bucket_path(name.bucket)
    try:
        await buckets.check_missing(request.principal, path or bucket, Level.READ)
    except PermissionDenied:
        if name.version_id is not None or not may_list(await buckets.find(request.principal, bucket), name.key):
            raise
        access = await request.fs.session(LISTER).access(path or bucket)
        # A key that is listed, or that may lie in a private directory, is not missing.
        if not access.level or (
            access.inode.path == path and (name.key.endswith("/") or not access.inode.is_directory)
        ):
            raise
        return S3Error("NoSuchKey", "the key does not exist", Key=name.key)
    if name.version_id is not None:
        return S3Error("NoSuchVersion", "the version does not exist", Key=name.key, VersionId=name.version_id)
    headers = {} if path is None or name.key.endswith("/") else await versioning.missing_headers(request, path)
    return S3Error("NoSuchKey", "the key does not exist", headers, Key=name.key)
