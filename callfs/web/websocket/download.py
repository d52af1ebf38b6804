"""WebSocket downloads: the file is sent as binary messages, followed by a Close frame with code 1000."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import prepare_read
from callfs.errors import CallFSError, InternalError, RangeNotSatisfiable, ServiceUnavailable
from callfs.fs.read import CheckCredentials
from callfs.fs.session import Session
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.model import ByteRange, Inode, Preconditions
from callfs.runtime.downloads import Suspendable
from callfs.runtime.fair_queue import Turn
from callfs.runtime.requesters import current_client
from callfs.runtime.tcp import underlying_socket
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry import waits
from callfs.telemetry.audit import AuditDetails
from callfs.web.errors import internal_error
from callfs.web.messages import Sender
from callfs.web.server.http.paced_output import PacedOutput, SourceFailed
from callfs.web.websocket.caller import working_for
from callfs.web.websocket.close_codes import NORMAL_CLOSURE, close_code, close_reason
lazy from callfs.web.websocket.connection import SENT_MESSAGE_BYTES, TransferConnection

_log = Logger()


@dataclass(frozen=True, kw_only=True)
class DownloadSource:
    """
    The file to download.

    :param offset: the offset of the first byte to send.
    :param if_match: the entity tags of which the file must have one, so that a download resumes the same version.
    """

    sender: Sender
    path: str
    offset: int
    if_match: tuple[str, ...] | None
    request_id: str
    audit: AuditDetails = field(default_factory=AuditDetails)


class DownloadTransfer:
    """A download that sends as fast as the client reads. Messages from the client are ignored, except Close."""

    def __init__(
        self, session: Session, source: DownloadSource, memory: TransferMemory, cost_of: Callable[[Inode], int]
    ) -> None:
        self.done: Deferred[None] = Deferred()
        """Fires when the file has been released."""

        self._session = session
        self._source = source
        self._memory = memory
        self._cost_of = cost_of
        self._connection: TransferConnection | None = None
        self._turn: Turn | None = None
        self._work: Deferred[None] | None = None

    # Implementation of callfs.web.websocket.connection.Transfer.

    def start(self, connection: TransferConnection) -> None:
        self._connection = connection
        work = Deferred.fromCoroutine(self._run(connection))
        work.addErrback(self._unexpected_failure).chainDeferred(self.done)
        if not self.done.called:
            self._work = work

    def received(self, data: bytes) -> None:
        """Ignore data from the client."""

    def message_ended(self) -> None:
        """Ignore the end of a message from the client."""

    def close_received(self, code: int | None, inside_message: bool) -> None:
        """End the download early at the client's request."""
        self._finish(NORMAL_CLOSURE, "")

    def read_timed_out(self) -> None:
        """Do nothing, because a download expects no data from the client."""

    def input_ended(self) -> None:
        """Do nothing, because a download expects no data from the client."""

    def connection_closing(self) -> None:
        work, self._work = self._work, None
        if work is not None:
            work.cancel()
        elif self._connection is None and not self.done.called:
            self.done.callback(None)

    def stop_idle(self) -> None:
        self._fail(ServiceUnavailable("the server is stopping"))

    def _fail(self, error: CallFSError) -> None:
        self._source.audit.note_error(error.code, error.message)
        self._finish(close_code(error), close_reason(error))

    def _finish(self, code: int, reason: str) -> None:
        if self._connection is not None:
            self._connection.finish(code, reason)

    # Reading from the file system.

    async def _run(self, connection: TransferConnection) -> None:
        try:
            await self._transfer(connection)
        except CancelledError:
            # The connection is closing or lost, so the rest of the file is not needed.
            return
        except CallFSError as error:
            final_error = error
        except Exception:
            _log.failure("download {request_id} failed", request_id=self._source.request_id)
            final_error = internal_error()
        else:
            self._work = None
            connection.finish(NORMAL_CLOSURE)
            return
        self._work = None
        waits.note_response()
        self._fail(final_error)

    async def _transfer(self, connection: TransferConnection) -> None:
        source = self._source
        with working_for(connection, self._session.principal), ExitStack() as stack:
            opened = await self._session.open(source.path, admit=partial(self._reserve_memory, stack))
            stack.callback(opened.reader.close)
            check_preconditions(opened.inode, Preconditions(if_match=source.if_match))
            size = opened.inode.size
            if source.offset > size:
                raise RangeNotSatisfiable(
                    f"offset {source.offset} is beyond the end of the file, which has {size} bytes", size
                )
            output = PacedOutput(self._memory, connection.send, connection.drained, SENT_MESSAGE_BYTES)
            stack.callback(output.close)
            if self._turn is not None:
                suspendable = Suspendable(partial(output.suspend, opened.reader), connection.acked_bytes)
                output.download = stack.enter_context(self._memory.downloads.track(self._turn, suspendable))
            self._memory.limit_unsent(underlying_socket(connection.transport))
            await prepare_read(opened.reader, source.offset, size - source.offset)
            waits.note_response()
            try:
                await output.copy(opened.reader, ByteRange(source.offset, size))
            except SourceFailed:
                raise InternalError("the file could not be read to its end") from None
            await output.flush()

    async def _reserve_memory(self, stack: ExitStack, inode: Inode) -> CheckCredentials | None:
        """See :data:`callfs.fs.read.Admit`. The memory is released with the stack."""
        client, cost = current_client(self._session.principal), self._cost_of(inode)
        turn = self._turn = stack.enter_context(await self._memory.reserve(client, "download", cost))
        stack.enter_context(self._memory.stream())
        return self._source.sender.check_unchanged if turn.has_waited else None

    def _unexpected_failure(self, failure: Failure) -> None:
        """Log an unexpected failure and abort the connection, so that a bug in this module cannot leak it."""
        _log.failure("download {request_id} failed", failure, request_id=self._source.request_id)
        if self._connection is not None:
            self._connection.abort()
