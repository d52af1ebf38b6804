"""Access to thumbnails from any process of a node. The main process generates and caches them."""

import os
from collections.abc import Callable
from itertools import count

import msgspec
from twisted.internet.defer import CancelledError, Deferred, succeed

from callfs.errors import ContentLost, NotAFile, ServerBusy, ServiceUnavailable, UnsupportedMediaType
from callfs.fs.thumbnails.generator import Generator
from callfs.fs.thumbnails.recent import RecentThumbnails
from callfs.fs.thumbnails.types import MAX_SOURCE_BYTES, Order, Thumbnail, Variant, decode_result, encode
from callfs.model import Inode
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.ipc import Procedure
from callfs.runtime.requesters import Client, ClientLeft

_ERRORS = {"unsupported": UnsupportedMediaType, "unavailable": ServiceUnavailable, "lost": ContentLost}


def order_for(inode: Inode, variant: Variant, client: Client) -> Order:
    """
    Return the order for a thumbnail of a file.

    :raises NotAFile: the inode is a directory.
    :raises UnsupportedMediaType: the file is too large.
    """
    if inode.content_id is None:
        raise NotAFile("a directory has no thumbnail")
    if inode.size > MAX_SOURCE_BYTES:
        raise UnsupportedMediaType(f"no thumbnail: the file is larger than {MAX_SOURCE_BYTES >> 20} MiB")
    return Order(inode.id, inode.content_id, variant, client)


class Thumbnails:
    """
    A client of the node's :class:`Generator`.

    :param generator: this process's generator. It is used only in the main process.
    :param in_main_process: see :meth:`callfs.daemon.process_model.ProcessModel.procedure`.
    :param recent: the thumbnails that this process has in memory.
    """

    def __init__(
        self, generator: Generator, in_main_process: Callable[[str, Procedure], Procedure], recent: RecentThumbnails
    ) -> None:
        self.recent = recent
        self._generator = generator
        self._request = in_main_process("thumbnail", self._handle_request)
        # Canceling a call has no effect in another process.
        self._cancel = in_main_process("cancel_thumbnail", self._handle_cancel)
        self._numbers = count()
        self._calls: dict[str, Deferred[bytes]] = {}

    async def get(self, order: Order) -> Thumbnail:
        """
        Return a thumbnail of a file that the caller may read. Error messages do not contain its path.

        :raises UnsupportedMediaType: the file is not a supported image, or is damaged or too large.
        :raises ServiceUnavailable: the thumbnail cannot be generated at the moment.
        :raises ServerBusy: the client got no turn.
        :raises ContentLost: the file's content is lost.
        """
        if (recent := self.recent.get(order.key)) is not None:
            return recent
        call_id = f"{os.getpid()}-{next(self._numbers)}"
        try:
            reply = await requesters.queued(self._request(encode((call_id, order))), requesters.current())
        except CancelledError, ClientLeft:
            self._cancel(call_id.encode()).addErrback(lambda _: None)
            raise
        result = decode_result(reply)
        if not isinstance(result, Thumbnail):
            if result.kind == "busy":
                raise ServerBusy(result.reason)
            raise _ERRORS[result.kind](f"no thumbnail: {result.reason}")
        self.recent.add(order.key, result)
        return result

    @returns_deferred
    async def _handle_request(self, request: bytes) -> bytes:
        call_id, order = msgspec.msgpack.decode(request, type=tuple[str, Order])
        call = self._calls[call_id] = self._generator.get(order)
        try:
            return await call
        except CancelledError:
            if call_id in self._calls:
                raise  # the caller is in this process
            return b""
        finally:
            self._calls.pop(call_id, None)

    def _handle_cancel(self, call_id: bytes) -> Deferred[bytes]:
        if (call := self._calls.pop(call_id.decode(), None)) is not None:
            call.cancel()
        return succeed(b"")
