"""Reads by path: look up the file, check access, and open its content."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import NoReturn

from msgspec.structs import replace

from callfs.backends.interfaces import ContentReader, IBlobReader
from callfs.errors import ContentLost, FileNotFound, NotADirectory, PeerUnavailable
from callfs.fs.access import access_to, find_readable, readable_or_waypoint
from callfs.fs.context import FileContext
from callfs.fs.types import OpenFile
from callfs.ids import key_number
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import ByteRange, Inode, Level, LocalPlacement, Principal
from callfs.runtime.transfer_memory import READER_BYTES, SMALL_BYTES, TRANSFER_BYTES
from callfs.storage.content.on_demand import OnDemandReader, opens_on_demand
from callfs.storage.content.one_copy import intact_inline
from callfs.storage.content.one_copy import open_copy as open_copy
from callfs.storage.content.read import (
    AllCopiesMissing,
    Archived,
    Unreadable,
    Unverified,
    open_blob,
    report_unreadable,
    require_blob,
)
from callfs.storage.content.stored_crc import crc_of
from callfs.storage.context import StorageContext
from callfs.storage.placement.rules import backend_type
from callfs.telemetry.waits import Cause, waiting_for

MAX_LOOKUP_ATTEMPTS = 8
"""Maximum number of consecutive times that a file may change between looking up its inode and opening its blob."""

CheckCredentials = Callable[[], Awaitable[None]]
"""A function that raises an error if a request's credentials have expired or been revoked since it arrived."""

Admit = Callable[[Inode], Awaitable[CheckCredentials | None]]
"""
A function that waits until there is memory to send a large file. It returns ``None`` if there was no wait, and
otherwise the check that must pass before the request gets content that was written meanwhile.
"""


def download_cost(context: FileContext, inode: Inode) -> int:
    """Return the memory to reserve for sending a file."""
    here = LocalPlacement(context.settings.instance_id)
    is_plain_file = any(copy.placement == here and not key_number(copy.id) for copy in require_blob(inode).copies())
    return TRANSFER_BYTES if is_plain_file else TRANSFER_BYTES + READER_BYTES


async def stat(context: FileContext, principal: Principal, path: str, directory_expected: bool = False) -> Inode:
    """
    Return the inode at ``path``, if it is readable or a waypoint (see :mod:`callfs.fs.access`).

    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is true and the path is a file.
    """
    inode = (await find_readable(context, principal, path, with_content=False)).inode
    _check_type(inode, directory_expected)
    return inode


async def stat_for_change(context: FileContext, principal: Principal, path: str, directory_expected: bool) -> Inode:
    """Return an inode that the principal may change or move. The errors of :func:`stat` take precedence."""
    access = await access_to(context.metadata, principal, path)
    is_allowed = access.inode.path == path and (access.level >= Level.WRITE or access.may_delete())
    inode = access.inode if is_allowed else await readable_or_waypoint(context.metadata, access, path)
    _check_type(inode, directory_expected)
    if not is_allowed:
        raise access.refusal(Level.WRITE, path, "only the owner may move or change this file or directory")
    return inode


def _check_type(inode: Inode, directory_expected: bool) -> None:
    if directory_expected and not inode.is_directory:
        raise NotADirectory(f"{inode.path} is a file, but a trailing slash indicates a directory")


async def open_file(
    context: FileContext,
    principal: Principal,
    path: str,
    directory_expected: bool = False,
    admit: Admit | None = None,
    *,
    is_download: bool = False,
) -> OpenFile:
    """
    Open a file for reading. If its blob disappears before the first byte is read, look the inode up again.

    :param is_download: see :func:`open_with_retry`.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotAFile: the path is a directory.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is true and the path is a file.
    :raises callfs.errors.PeerUnavailable: the content is temporarily unreadable.
    :raises callfs.errors.ContentLost: the content is permanently lost.
    """

    async def find() -> StoredFile:
        found = await find_readable(context, principal, path, with_content=True)
        _check_type(found.inode, directory_expected)
        return found

    opened = await open_with_retry(context, find, admit, is_download=is_download)
    context.metrics.file_operation("read", backend_type(opened.inode))
    return opened


async def open_by_id(context: FileContext, inode_id: str) -> OpenFile:
    """Open a file by ID for a client, without checking permissions. Raises the errors of :func:`open_file`."""

    async def find() -> StoredFile:
        inode = await context.metadata.get_by_id(inode_id)
        if inode is None:
            raise FileNotFound("the file has been deleted")
        return StoredFile(inode)

    return await open_with_retry(context, find, is_download=True)


async def open_with_retry(
    context: FileContext,
    find: Callable[[], Awaitable[StoredFile]],
    admit: Admit | None = None,
    *,
    is_download: bool = False,
) -> OpenFile:
    """
    Open the file that ``find`` returns. Repeat the lookup if its copies change before the first byte is read.

    Large content in the bucket is opened by the first use of the reader, which then raises these errors.

    :param find: a function that looks up the inode and may also return its inline content. Its errors propagate.
    :param admit: awaited before anything is opened. After a wait, the file is looked up again.
    :param is_download: whether the content is for a client, so that it may come from the read cache. Content that
        is verified, copied or restored must not.
    :raises callfs.errors.NotAFile: the inode is a directory.
    :raises callfs.errors.PeerUnavailable: the content is temporarily unreadable. This is never reported as "not
        found", because the file exists.
    :raises callfs.errors.ContentLost: every holder of the content reports it missing or damaged.
    """
    found = await find()
    may_wait = found.content is None and found.inode.size > SMALL_BYTES
    if may_wait and admit is not None and (check_credentials := await admit(found.inode)):
        requested, found = found.inode, await find()
        if found.inode.etag != requested.etag:
            await check_credentials()
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        inode, blob = found.inode, require_blob(found.inode)
        marked = damaged_ids(inode)
        crc = None if marked else crc_of(inode)  # the scrubber may have found damage that the CRC misses
        if found.content is not None and (content := intact_inline(context, found.content, blob, crc)) is not None:
            return OpenFile(inode, ContentReader(content))
        if opens_on_demand(context, blob):
            return OpenFile(inode, OnDemandReader(blob.size, partial(_open_range, context, inode, is_download)))
        try:
            source = _source(context, marked, is_download)
            with waiting_for(Cause.STORAGE):
                return OpenFile(inode, await open_blob(source, inode.path, blob, marked, crc=crc))
        except Unreadable as unreadable:
            failure = unreadable
        found = await find()
        if found.inode.blob == blob:
            _raise_unreadable(context, found.inode, failure)
    raise PeerUnavailable(f"{found.inode.path} is being replaced faster than it can be opened")


def _source(context: FileContext, marked: Collection[str], is_download: bool) -> StorageContext:
    """Return the context to read with. The cache must not hide damage that is known."""
    return context.through_cache if is_download and not marked else context


async def _open_range(context: FileContext, inode: Inode, is_download: bool, span: ByteRange) -> IBlobReader:
    """Open the content that a file had when it was looked up, even if it has been relocated since."""
    path = inode.path
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        blob, marked = require_blob(inode), damaged_ids(inode)
        try:
            return await open_blob(_source(context, marked, is_download), path, blob, marked, span=span)
        except Unreadable as unreadable:
            failure = unreadable
        current = await context.metadata.get_by_id(inode.id)
        if current is None or require_blob(current).sha256 != blob.sha256:
            break
        if current.blob == blob:
            _raise_unreadable(context, inode, failure)
        inode = replace(current, path=path)  # the reader may not be allowed to know a new path
    raise PeerUnavailable(f"{path} changed while it was being opened; try again")


def _raise_unreadable(context: FileContext, inode: Inode, failure: Unreadable) -> NoReturn:
    report_unreadable(context, inode.path, require_blob(inode), failure)
    if isinstance(failure, AllCopiesMissing):
        raise ContentLost(f"the content of {inode.path} is lost")
    if isinstance(failure, Archived | Unverified):
        raise failure.error
    raise PeerUnavailable(f"the content of {inode.path} is temporarily unavailable")
