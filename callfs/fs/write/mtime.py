"""The fallback that sets an upload's mtime while a cluster has nodes whose write commands cannot carry one."""

from __future__ import annotations

from collections.abc import Awaitable

from twisted.logger import Logger

from callfs.errors import CallFSError
from callfs.fs.context import FileContext
from callfs.fs.namespace import set_attributes
from callfs.fs.types import Upload
from callfs.metadata.commands import AttributeChanges, Written
from callfs.model import Preconditions, Principal

_log = Logger()


async def with_mtime(
    context: FileContext, principal: Principal, upload: Upload, writing: Awaitable[Written]
) -> Written:
    """Await a write, and set the mtime if the write did not. A failure is only logged, since the file is stored."""
    written = await writing
    inode = written.inode
    if upload.mtime in (None, inode.mtime) or inode.etag is None:
        return written
    unchanged = Preconditions(if_match=(inode.etag,), lock_tokens=upload.preconditions.lock_tokens)
    try:
        inode = await set_attributes(
            context, principal, inode.path, AttributeChanges(mtime=upload.mtime), unchanged
        )
    except CallFSError as error:
        _log.warn(
            "could not set the modification time of {path}, so it keeps its upload time: {reason}",
            event="upload_time_lost",
            path=inode.path,
            reason=error.message,
        )
    return Written(inode, written.created)
