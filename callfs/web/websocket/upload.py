"""WebSocket uploads: the concatenated messages become the file's new content."""

from dataclasses import dataclass, field

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import BadRequest, CallFSError, PayloadTooLarge, RequestTimeout, ServiceUnavailable
from callfs.fs.session import Session
from callfs.fs.write.spec import Source, WriteSpec
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry import waits
from callfs.telemetry.audit import AuditDetails
from callfs.web.errors import internal_error
from callfs.web.messages import Sender
from callfs.web.server.http.request_body import BodyStream
from callfs.web.websocket.caller import working_for
from callfs.web.websocket.close_codes import NORMAL_CLOSURE, close_code, close_reason
lazy from callfs.web.websocket.connection import TransferConnection

_log = Logger()


@dataclass(frozen=True, kw_only=True)
class UploadTarget:
    """
    The file to write.

    :param size: the declared size in bytes, or ``None`` if the client's Close frame marks the end.
    :param max_size: the maximum allowed size in bytes.
    """

    sender: Sender
    path: str
    spec: WriteSpec
    size: int | None
    max_size: int
    request_id: str
    audit: AuditDetails = field(default_factory=AuditDetails)


class UploadTransfer:
    """
    An upload that streams messages to the file system.

    With a declared size, the content is complete at the end of the message that contains the last byte. Without
    one, it is complete when a Close frame with code 1000 arrives between messages. Complete content is stored even
    if the connection then fails.
    """

    def __init__(self, session: Session, target: UploadTarget, memory: TransferMemory) -> None:
        self.done: Deferred[None] = Deferred()
        """Fires when the file system has finished with the upload."""

        self._session = session
        self._target = target
        self._body = BodyStream(target.size, self)
        self._memory = self._body.memory = memory
        self._body.sender, self._body.waits = target.sender, waits.current()
        self._connection: TransferConnection | None = None
        self._rejected = False

    # Implementation of callfs.web.websocket.connection.Transfer.

    def start(self, connection: TransferConnection) -> None:
        self._connection = connection
        Deferred.fromCoroutine(self._store(connection)).addErrback(self._unexpected_failure).chainDeferred(
            self.done
        )

    def received(self, data: bytes) -> None:
        """Append data to the upload. Data is ignored once the upload is complete or rejected."""
        if self._body.complete or self._rejected:
            return
        size = self._target.size
        if size is not None and self._body.bytes_received + len(data) > size:
            self._reject(PayloadTooLarge(f"received more than the declared {size} bytes; nothing was stored"))
        else:
            self._body.received(data, False)

    def message_ended(self) -> None:
        if self._body.bytes_received == self._target.size:
            self._body.received(b"", True)

    def close_received(self, code: int | None, inside_message: bool) -> None:
        if code == NORMAL_CLOSURE and self._target.size is None and not inside_message:
            self._body.received(b"", True)
        elif code != NORMAL_CLOSURE:
            self._reject(BadRequest("nothing was stored: only close code 1000 completes an upload"))
        else:
            self._reject(BadRequest("nothing was stored: the upload was closed before it was complete"))

    def read_timed_out(self) -> None:
        self._reject(RequestTimeout("timed out waiting for data; nothing was stored"))

    def input_ended(self) -> None:
        self._reject(BadRequest("the connection ended before the upload was complete"))

    def connection_closing(self) -> None:
        self.input_ended()
        if self._connection is None and not self.done.called:
            self.done.callback(None)

    def stop_idle(self) -> None:
        self._reject(ServiceUnavailable("the server is stopping; nothing was stored"))

    def _reject(self, error: CallFSError) -> None:
        """Fail the upload. This has no effect once the content is complete."""
        self._rejected = True
        self._body.fail(error)

    # Implementation of callfs.web.server.http.request_body.BodySource.

    def consumed(self, count: int) -> None:
        """Do nothing. Only TCP flow control throttles a WebSocket client."""

    def body_requested(self) -> None:
        """Do nothing. A WebSocket client sends without being asked."""

    def pause_body(self) -> None:
        if self._connection is not None:
            self._connection.pause_reading()

    def resume_body(self) -> None:
        if self._connection is not None:
            self._connection.resume_reading()

    def set_waiting_for_body(self, waiting: bool) -> None:
        if self._connection is not None:
            self._connection.set_waiting_for_client(waiting)

    # Writing to the file system.

    async def _store(self, connection: TransferConnection) -> None:
        target = self._target
        try:
            with working_for(connection, self._session.principal) as self._body.requester, self._memory.stream():
                written = await self._session.write(
                    target.path, target.spec, Source(aiter(self._body), target.max_size, target.size)
                )
        except CallFSError as error:
            self._fail(connection, error)
        except Exception:
            self._fail(connection, internal_error())
            _log.failure("upload {request_id} failed", request_id=target.request_id)
        else:
            if target.size is not None:
                connection.send_text(f"ok:{written.inode.size}")
            self._finish(connection, NORMAL_CLOSURE, "")

    def _fail(self, connection: TransferConnection, error: CallFSError) -> None:
        self._target.audit.note_error(error.code, error.message)
        self._finish(connection, close_code(error), close_reason(error))

    def _finish(self, connection: TransferConnection, code: int, reason: str) -> None:
        self._body.discard()
        waits.note_response()
        self._target.audit.close_code = code
        connection.finish(code, reason)

    def _unexpected_failure(self, failure: Failure) -> None:
        """Log an unexpected failure and abort the connection, so that a bug in this module cannot leak it."""
        _log.failure("upload {request_id} failed", failure, request_id=self._target.request_id)
        if self._connection is not None:
            self._connection.abort()
