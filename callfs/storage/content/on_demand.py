"""A reader that opens its content at the first read, so that a bucket is asked only for the needed range."""

from collections.abc import Awaitable, Callable

from twisted.internet.defer import Deferred, DeferredLock
from zope.interface import implementer

from callfs.backends.interfaces import (
    IBlobReader,
    ILazyReader,
    IRangeBackend,
    ISuspendableReader,
    prepare_read,
    suspend_read,
)
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from callfs.model import BlobRef, ByteRange, S3Placement
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.storage.content.read import readable_copies
from callfs.storage.context import StorageContext


def opens_on_demand(context: StorageContext, blob: BlobRef) -> bool:
    """
    Return whether a blob of several chunks is read from the bucket.

    Opening such a blob early would not protect it from deletion. ``garbage_delay`` does, unless it is zero.
    """
    if not context.settings.garbage_delay_seconds:
        return False
    if blob.size <= CHUNK_BYTES or not IRangeBackend.providedBy(context.own_backend(S3Placement())):
        return False
    return any(isinstance(copy.placement, S3Placement) for copy in readable_copies(context, blob)[:1])


@implementer(ILazyReader, ISuspendableReader)
class OnDemandReader:
    """
    A reader whose first :meth:`prepare` or :meth:`read` opens the content, and raises any error of that.

    :param open_range: opens the content, given the range that will be read first.
    """

    def __init__(self, size: int, open_range: Callable[[ByteRange], Awaitable[IBlobReader]]) -> None:
        self.size = size
        self._open_range = open_range
        self._reader: IBlobReader | None = None
        self._opening = DeferredLock()
        self._closed = False

    @returns_deferred
    async def prepare(self, offset: int, length: int) -> None:
        """See :meth:`ILazyReader.prepare`."""
        await prepare_read(await self._opened(offset, length), offset, length)

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        """See :meth:`IBlobReader.read`."""
        if self._reader is None:
            return self._open_and_read(offset, length)
        return self._reader.read(offset, length)

    def suspend(self) -> Suspension:
        """See :meth:`ISuspendableReader.suspend`."""
        return Suspension.KEPT_OPEN if self._reader is None else suspend_read(self._reader)

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`. Always returns ``None``."""
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`."""
        self._closed = True
        if self._reader is not None:
            self._reader.close()

    @returns_deferred
    async def _open_and_read(self, offset: int, length: int) -> bytes:
        return await (await self._opened(offset, length)).read(offset, length)

    async def _opened(self, offset: int, length: int) -> IBlobReader:
        async with self._opening:
            if self._reader is None and not self._closed:
                self._reader = await self._open_range(ByteRange(offset, min(offset + length, self.size)))
        if self._reader is None or self._closed:
            self.close()
            raise PeerUnavailable("the read was aborted")
        return self._reader
